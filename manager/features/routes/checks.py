"""The rules for routes that depend on the rest of the cluster (pure). common/validation/routes.py checks single specs.

Only what a write changes is checked, so a problem elsewhere never keeps a service from being scaled or repaired.
Messages name other services as "by service NAME", which access/redaction.py hides from users of other stacks.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from pyswarm.common.specs.port_access import Access
from pyswarm.common.validation.routes import lacks_dns_provider
from pyswarm.common.values.routes import format_address, is_wildcard, route_key, wildcard_of
from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.references.proxy_network import has_routes, proxy_settings
from pyswarm.manager.core.tasks.managed_objects import is_managed, proxy_service
from pyswarm.manager.features.routes.certificates.dns_settings import WILDCARD_REMEDY
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.haproxy.config import OPTION_BYTES_MAX, ROUTE_BYTES_MAX, option_bytes, route_bytes
from pyswarm.manager.features.routes.protection import check_protection, check_published_ports, password_files
from pyswarm.manager.features.routes.redirects import check_redirects
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes, proxy_ports, routes_in_maintenance
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import VERSION_OF_LABEL, Network, Secret, Service
from pyswarm.proto.model.routes import NO_OPTIONS, PROXY_NAME, ProxySpec, Route
from pyswarm.proto.model.spec import ServiceSpec

HOSTS_MAX: Final = 1000


def check_routes(snapshot: Snapshot, changes: Sequence[Change]) -> tuple[Change, ...]:
    """Raise if `changes` break a rule. Return the proxy's removal if they take its ports and leave no route."""
    if not (has_routes(snapshot) or any(map(_writes_routes, changes)) or proxy_service(snapshot)):
        return ()
    written = [change.object for change in changes if isinstance(change, Create | Update)]
    services = {obj.id: obj for obj in written if isinstance(obj, Service) and _affects_routes(snapshot, obj)}
    secret_ids = {obj.id for obj in written if isinstance(obj, Secret)}
    if not services and not secret_ids:
        return ()
    after = snapshot.with_changes(changes, version=snapshot.version + 1)
    if not has_routes(after):
        proxy = proxy_service(after)
        return (Delete("service", proxy.id),) if proxy is not None and port_holder(after, proxy_settings(after)) else ()
    routes = all_routes(after)
    if services:
        check_proxy_can_run(after)
        _check_limits(routes)
        _check_owners(routes, services)
        _check_duplicates(routes, services)
        check_redirects(routes, services)
        check_published_ports(snapshot, routes, services)
    check_option_size(after, routes, has_new_routes=bool(services))
    for service in services.values():
        _check_encryption(after, service)
    _check_certificates(after, routes, services, secret_ids)
    check_protection(after, routes, services, secret_ids)
    return ()


def check_proxy_can_run(snapshot: Snapshot) -> None:
    """Raise AlreadyExists if a user's service has the proxy's name or one of its ports."""
    existing = snapshot.service_by_name(PROXY_NAME)
    if existing is not None and not is_managed(existing.spec):
        raise AlreadyExists(
            f"routes need the service name {PROXY_NAME} for their proxy, so no other service can have it",
            remedy="Create that service under another name.",
        )
    if (holder := port_holder(snapshot, proxy_settings(snapshot))) is not None:
        port, name = holder
        raise AlreadyExists(
            f"routes need port {port}/tcp for their proxy, "
            f"so it cannot also be published by service {mask_names(name)}",
            remedy="Give that service a route in place of that port, such as HOST:PORT/https, or publish another port. "
            "If it is a proxy too, an admin can move the routes behind it: "
            "`pyswarm proxy update --http-port PORT --https-port PORT`.",
        )


def certificate_version_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    """Warn of certificates that are named with a version. Earlier releases accept them, so they are not refused."""
    for spec in specs:
        for name in sorted({route.certificate for route in spec.endpoint_spec.routes} - {""}):
            secret = newest_secret(snapshot, name)
            if secret is not None and name_key(base := secret.spec.labels.get(VERSION_OF_LABEL, name)) != name_key(
                name
            ):
                yield (
                    f"service {spec.name}: certificate {name} is one version of secret {base}, so its routes keep it "
                    f"after `pyswarm secret rotate`\nName {base} instead, which always means the newest version."
                )


def port_holder(snapshot: Snapshot, settings: ProxySpec) -> tuple[int, str] | None:
    """Return a port that the proxy needs with these settings, and the name of the user's service that has it."""
    for port in proxy_ports(settings).values():
        for service in snapshot.found_by(Service, "port", f"{port}/tcp"):
            if not is_managed(service.spec):
                return port, service.spec.name
    return None


def encrypted_network_of(snapshot: Snapshot, service: Service) -> Network | None:
    """Return one of the encrypted networks that the user has put a service on."""
    networks = networks_of(snapshot, service.spec.task_template)
    return next((n for n in networks if n.spec.is_encrypted and n.id != PROXY_NETWORK_ID), None)


def _writes_routes(change: Change) -> bool:
    written = change.object if isinstance(change, (Create, Update)) else None
    return isinstance(written, Service) and bool(written.spec.endpoint_spec.routes)


def _affects_routes(snapshot: Snapshot, service: Service) -> bool:
    is_involved = (
        service.spec.endpoint_spec.routes
        or name_key(service.spec.name) == PROXY_NAME
        or any(port.published_port in proxy_ports(proxy_settings(snapshot)).values() for port in service.ports)
    )
    old = snapshot.service(service.id)
    return bool(is_involved) and (old is None or _checked_fields(old) != _checked_fields(service))


def _checked_fields(service: Service) -> tuple[object, ...]:
    port_labels = [service.spec.labels.get(access.label) for access in Access]
    return service.spec.endpoint_spec, port_labels, service.stack, service.spec.task_template.networks


def _check_limits(routes: Sequence[ServiceRoute]) -> None:
    for label, count, limit in (
        ("hosts in routes", len({route.host for route, _ in routes}), HOSTS_MAX),
        ("bytes of routes in the proxy's files", sum(route_bytes(route) for route, _ in routes), ROUTE_BYTES_MAX),
    ):
        if count > limit:
            raise ResourceExhausted(
                f"the cluster would have {count:,} {label}, and the limit is {limit:,}",
                remedy="Remove routes that are no longer needed, or combine hosts in a wildcard such as *.example.com.",
            )


def check_option_size(snapshot: Snapshot, routes: Sequence[ServiceRoute], *, has_new_routes: bool) -> None:
    """A secret can only add the users of `basic_auth`."""
    pages = {route: maintenance.page for route, maintenance in routes_in_maintenance(snapshot, routes).items()}
    if has_new_routes:
        may_grow = bool(pages) or any(route.options != NO_OPTIONS for route, _ in routes)
    else:
        may_grow = any(route.options.basic_auth for route, _ in routes)
    if not may_grow:
        return
    if option_bytes((route for route, _ in routes), password_files(snapshot, routes), pages) > OPTION_BYTES_MAX:
        raise ResourceExhausted(
            f"the options of all routes would take more than {OPTION_BYTES_MAX:,} bytes in the proxy's configuration",
            remedy="Give routes equal options, which they share, or set long response headers in the application.",
        )


def _check_owners(routes: Sequence[ServiceRoute], written_ids: Collection[str]) -> None:
    """Reject a host that two stacks claim. Services without a stack count as one; an empty host is a fallback only."""
    owners: defaultdict[str, dict[str, Service]] = defaultdict(dict)
    owners_below: defaultdict[str, dict[str, Service]] = defaultdict(dict)
    for route, service in routes:
        owners[route.host].setdefault(service.stack, service)
        owners_below[wildcard_of(route.host)].setdefault(service.stack, service)
    for route, service in routes:
        if service.id not in written_ids:
            continue
        host, wildcard = route.host, wildcard_of(route.host)
        conflicts = [("is already routed", owners[host])]
        if is_wildcard(host):
            conflicts.append(("covers a host that is routed", owners_below[host]))
        else:
            conflicts.append((f"is covered by {wildcard}, which is routed", owners[wildcard]))
        for relation, by_stack in conflicts:
            if other := next((s for s in by_stack.values() if s.stack != service.stack), None):
                name, owner = (
                    mask_names(other.spec.name),
                    f"stack {mask_names(other.stack)}" if other.stack else "no stack",
                )
                raise AlreadyExists(
                    f"service {service.spec.name}: host {host or '*'} {relation} by service {name}, "
                    f"which belongs to {owner}",
                    remedy=f"Stacks cannot share a host. Use another one, or remove the route from {name}.",
                )


def _check_duplicates(routes: Sequence[ServiceRoute], written_ids: Collection[str]) -> None:
    services: dict[object, Service] = {}
    certificates: dict[str, ServiceRoute] = {}
    # The written services come last, so that the error is about one of them.
    for entry in sorted(routes, key=lambda entry: entry.service.id in written_ids):
        route, service = entry
        other = services.setdefault(route_key(route), service)
        first = certificates.setdefault(route.host, entry) if route.certificate else entry
        if service.id not in written_ids:
            continue
        if other.id != service.id:
            name = mask_names(other.spec.name)
            raise AlreadyExists(
                f"service {service.spec.name}: {format_address(route)} is already routed by service {name}",
                remedy=f"Use another host or path, or remove the route from {name}.",
            )
        if name_key(first.route.certificate) != name_key(route.certificate):
            raise InvalidArgument(
                f"service {service.spec.name}: host {route.host} would have two certificates, "
                f"{first.route.certificate} and {route.certificate}",
                remedy="Name the certificate in one of the host's routes; the others then use it too.",
            )


def _check_encryption(snapshot: Snapshot, service: Service) -> None:
    if not service.spec.endpoint_spec.routes or proxy_settings(snapshot).is_encrypted:
        return
    if (network := encrypted_network_of(snapshot, service)) is not None:
        raise FailedPrecondition(
            f"service {service.spec.name} is on the encrypted network {network.spec.name}, but the proxy could send "
            "it requests unencrypted, on a plain path between two nodes",
            remedy="Encrypt the proxy's network first, as an admin: `pyswarm proxy update --encrypted`.",
        )


def _check_certificates(
    snapshot: Snapshot, routes: Sequence[ServiceRoute], written_ids: Collection[str], secret_ids: Collection[str]
) -> None:
    for route, service in routes:
        if route.certificate:
            secret = newest_secret(snapshot, route.certificate)
            if service.id in written_ids or (secret is not None and secret.id in secret_ids):
                _check_certificate(route, service, secret)
        elif service.id in written_ids and lacks_dns_provider(proxy_settings(snapshot), route):
            raise FailedPrecondition(
                f"service {service.spec.name}: route {format_address(route)}: a wildcard certificate cannot be "
                "obtained automatically without a DNS provider",
                remedy=WILDCARD_REMEDY,
            )


def _check_certificate(route: Route, service: Service, secret: Secret | None) -> None:
    subject = (
        f"secret {route.certificate}, the certificate of service {mask_names(service.spec.name)} for {route.host},"
    )
    if secret is None:
        raise NotFound(
            f"{subject} does not exist",
            remedy=f"Create it first: `cat key.pem chain.pem | pyswarm secret create {route.certificate} -`.",
        )
    if is_managed(secret.spec):
        raise InvalidArgument(
            f"{subject} is managed by pyswarm", remedy="Use a secret of your own, or omit the certificate."
        )
    try:
        bundle = inspect_pem(secret.spec.data)
    except InvalidArgument as error:
        raise InvalidArgument(f"{subject} cannot be used: {error.message}", remedy=error.remedy) from error
    if not bundle.covers(route.host):
        raise InvalidArgument(
            f"{subject} is not valid for that host",
            remedy=f"Use a certificate that has {route.host} among its subject alternative names.",
        )
