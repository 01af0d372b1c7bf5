"""The proxy's settings: their defaults, and the plan for `proxy update` (pure)."""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from pyswarm.common.problems import negative_problems, problems_from, raise_if_any, size_problems
from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.manager.core.references.proxy_network import (
    ensure_proxy_network,
    has_routes,
    proxy_settings,
    routed_services,
)
from pyswarm.manager.features.routes.certificates.dns_settings import with_dns_settings
from pyswarm.manager.features.routes.certificates.keys import names_outside_local_ca
from pyswarm.manager.features.routes.certificates.sources import is_signed_locally, with_shared_certificates
from pyswarm.manager.features.routes.checks import encrypted_network_of, port_holder
from pyswarm.manager.features.routes.front import front_problems
from pyswarm.manager.features.routes.haproxy.container import DEFAULT_IMAGE
from pyswarm.manager.features.routes.proxy_service import proxy_node_count
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes, proxy_ports
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, Problem
from pyswarm.proto.model.routes import DEFAULT_ACME_DIRECTORY, DEFAULT_ACME_TERMS, PROXY_NAME, Proxy, ProxySpec

DEFAULT_REPLICAS: Final = 3
SETTINGS_BYTES_MAX: Final = 64 * 1024

_EMAIL: Final = re.compile(r"[\w.+'=-]{1,64}@[A-Za-z0-9.-]{1,253}", re.ASCII)


def with_defaults(settings: ProxySpec) -> ProxySpec:
    ports = proxy_ports(settings)
    return replace(
        settings,
        replicas=settings.replicas or DEFAULT_REPLICAS,
        image=settings.image or DEFAULT_IMAGE,
        acme_directory=settings.acme_directory or DEFAULT_ACME_DIRECTORY,
        http_port=ports["http"],
        https_port=ports["https"],
    )


def update_proxy(snapshot: Snapshot, requested: ProxySpec, fields: Collection[str]) -> Plan:
    """Store the named fields of `requested`. Raises AlreadyExists, InvalidArgument, FailedPrecondition."""
    if not set(fields) <= set(ProxySpec.__struct_fields__):
        raise InvalidArgument(
            "the request names an unknown setting of the proxy",
            remedy=f"Name any of {', '.join(ProxySpec.__struct_fields__)}.",
        )
    old = proxy_settings(snapshot)
    new = replace(old, **{name: getattr(requested, name) for name in fields})
    statuses = (node.manager_status for node in snapshot.managers())
    raise_if_any("the proxy", _problems(new, [port for status in statuses if status for port in status.ports]))
    new = with_dns_settings(snapshot, old, new, fields)
    if new == old:
        return Plan()
    proxy = snapshot.find(Proxy, PROXY_NAME)
    record = Create(Proxy(PROXY_NAME, spec=new)) if proxy is None else Update(replace(proxy, spec=new))
    if not has_routes(snapshot):
        return Plan((record,), why="the proxy was updated")
    _check_keeps_serving(snapshot, old=old, new=new)
    return Plan((record, *ensure_proxy_network(snapshot, is_encrypted=new.is_encrypted)), why="the proxy was updated")


def certificate_notices(snapshot: Snapshot, plan: Plan, stack: str) -> tuple[str, ...]:
    """Return what the user who deploys a stack with this plan must know about the CAs of its routes."""
    after = snapshot.with_changes(plan.changes, version=snapshot.version + 1)
    hosts = _automatic_hosts(after, [item for item in all_routes(after) if item.service.stack == stack])
    local_hosts = {host for host in hosts if is_signed_locally(snapshot, host)}
    is_first_order = bool(hosts - local_hosts) and not _uses_acme(snapshot)
    return (*([_terms_notice(snapshot)] if is_first_order else ()), *_local_ca_notices(snapshot, local_hosts))


def _automatic_hosts(snapshot: Snapshot, routes: Sequence[ServiceRoute]) -> set[str]:
    shared = with_shared_certificates(snapshot, routes)
    return {route.host for route, _ in shared if route.protocol == "https" and not route.certificate}


def _uses_acme(snapshot: Snapshot) -> bool:
    return not all(is_signed_locally(snapshot, host) for host in _automatic_hosts(snapshot, all_routes(snapshot)))


def _terms_notice(snapshot: Snapshot) -> str:
    directory = with_defaults(proxy_settings(snapshot)).acme_directory
    if directory != DEFAULT_ACME_DIRECTORY:
        return f"certificates are ordered from {directory}, which means accepting its terms of service"
    return (
        f"certificates are ordered from Let's Encrypt, which means accepting its terms: {DEFAULT_ACME_TERMS} "
        "(`pyswarm proxy update --acme-directory URL` selects another CA)"
    )


def _local_ca_notices(snapshot: Snapshot, hosts: Collection[str]) -> Iterator[str]:
    proxy = snapshot.find(Proxy, PROXY_NAME)
    if proxy is not None and proxy.local_ca_pem and (names := names_outside_local_ca(proxy, hosts)):
        more = f" and {len(names) - 1} more" if names[1:] else ""
        yield (
            f"the local CA's certificate is extended to {names[0]}{more}: clients that have the old one must replace "
            "it with the output of `pyswarm proxy ca`"
        )


def _check_keeps_serving(snapshot: Snapshot, *, old: ProxySpec, new: ProxySpec) -> None:
    if proxy_ports(new) != proxy_ports(old) and (holder := port_holder(snapshot, new)) is not None:
        port, name = holder
        raise AlreadyExists(
            f"the proxy cannot move to port {port}/tcp, which is published by service {mask_names(name)}",
            remedy="Choose another port, or first take it from that service: `pyswarm service update --publish-rm`.",
        )
    if new.constraints != old.constraints and not proxy_node_count(snapshot, with_defaults(new)):
        raise FailedPrecondition(
            "no node that can run the proxy meets these constraints, so all routes would stop working",
            remedy="Correct the constraints, or label a node first: `pyswarm node update --label-add`.",
        )
    for service in routed_services(snapshot) if old.is_encrypted and not new.is_encrypted else ():
        if (network := encrypted_network_of(snapshot, service)) is not None:
            raise FailedPrecondition(
                f"the proxy's network must stay encrypted: service {service.spec.name} has a route and is on the "
                f"encrypted network {network.spec.name}",
                remedy="Remove that service's routes first, or take it off that network.",
            )


def _problems(settings: ProxySpec, manager_ports: Collection[int]) -> Iterator[Problem]:
    if too_large := list(size_problems(settings, SETTINGS_BYTES_MAX)):
        yield from too_large
        return
    yield from negative_problems("replicas", settings.replicas)
    yield from front_problems(settings, manager_ports)
    for constraint in settings.constraints:
        yield from problems_from(parse_constraint, constraint)
    if settings.image:
        yield from problems_from(parse_reference, settings.image)
    if settings.acme_email and not _EMAIL.fullmatch(settings.acme_email):
        yield Problem(f"{settings.acme_email!r} is not an email address", "Give one address, such as ops@example.com.")
    if settings.acme_directory and not _is_https_url(settings.acme_directory):
        yield Problem(
            "the ACME directory is not a valid https URL",
            "Write it as https://HOST[:PORT]/PATH, without a user name or password.",
        )


def _is_https_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_server = bool(parts.hostname) and parts.port != 0 and parts.username is None
    except ValueError:
        return False
    return has_server and parts.scheme == "https" and url.isascii() and url.isprintable() and " " not in url
