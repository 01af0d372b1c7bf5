"""Decide where a host's certificate comes from if its routes name none (pure).

In this order: a user's secret that a related route names, the local CA, the ACME server.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from pyswarm.common.values.routes import wildcard_of
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.references.proxy_network import proxy_settings
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.table import ServiceRoute
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.routes import (
    DEFAULT_ACME_DIRECTORY,
    HostCertificate,
    Route,
    is_lets_encrypt,
    is_local_host,
    is_private_host,
)

_CertificateScope = tuple[str, str, str]
"""A stack, one of its services ("" for all), and a name in a certificate that those services may use."""


def is_signed_locally(snapshot: Snapshot, host: str) -> bool:
    """Whether the local CA signs a host: any private name, unless a private ACME server covers it.

    An ACME server counts as private if it has its own root certificate, or has already issued for the host.
    """
    if not is_private_host(host):
        return False
    settings = proxy_settings(snapshot)
    directory = settings.acme_directory or DEFAULT_ACME_DIRECTORY
    if is_local_host(host) or host.startswith("*") or is_lets_encrypt(directory):
        return True
    record = snapshot.find(HostCertificate, host)
    return not settings.acme_ca_pem and (record is None or record.issuer != directory)


def with_shared_certificates(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> list[ServiceRoute]:
    """Give each HTTPS route without a certificate the secret of another route that covers its host.

    Hosts that already have a certificate are skipped. Nothing is shared between stacks, so `routes` may be limited to
    one stack. This parses the stacks' keys, which is slow.
    """
    waiting = [item for item in routes if _lacks_certificate(snapshot, item.route)]
    stacks = {service.stack for _, service in waiting}
    secrets_by_scope = dict(_shareable_secrets(snapshot, [item for item in routes if item.service.stack in stacks]))
    shared = {
        route.host: secret
        for route, service in waiting
        for name in (wildcard_of(route.host), route.host)
        for service_name in ("", service.spec.name)
        if (secret := secrets_by_scope.get((service.stack, service_name, name)))
    }
    return [
        ServiceRoute(replace(route, certificate=shared[route.host]), service)
        if route.host in shared and route.protocol == "https"
        else ServiceRoute(route, service)
        for route, service in routes
    ]


def _lacks_certificate(snapshot: Snapshot, route: Route) -> bool:
    if route.protocol != "https" or route.certificate:
        return False
    record = snapshot.find(HostCertificate, route.host)
    return record is None or not record.secret_id


def _shareable_secrets(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> Iterator[tuple[_CertificateScope, str]]:
    """Yield which services may use each secret, and for which names.

    A user who is limited to a stack can change only those services whose own specs name no secret from outside it.
    """
    for service in {service.spec.name: service for _, service in routes}.values():
        secret_names = {
            route.host: route.certificate for route in service.spec.endpoint_spec.routes if route.certificate
        }
        owners = {}
        for secret_name in sorted(set(secret_names.values())):
            if (secret := newest_secret(snapshot, secret_name)) is None:
                continue
            try:
                names = inspect_pem(secret.spec.data).names
            except InvalidArgument:
                continue  # status.py reports it for the route that names it
            owners[secret_name] = secret.spec.labels.get(STACK_LABEL, "")
            service_name = "" if owners[secret_name] == service.stack else service.spec.name
            yield from (((service.stack, service_name, name), secret_name) for name in names)
        # A wildcard route's certificate already answers the handshakes for all subdomains, which belong to its stack.
        for host, secret_name in secret_names.items():
            if host.startswith("*") and owners.get(secret_name) == "":
                yield (service.stack, "", host), secret_name
