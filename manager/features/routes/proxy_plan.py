"""Decide how the proxy's service, configs and secrets must change to serve the routes (pure).

The write of the first route creates the network (core/references/proxy_network.py), and certificates/ stores the keys
and certificates.
"""

import dataclasses
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.validation.route_inheritance import NOBODY
from pyswarm.common.values.routes import wildcard_of
from pyswarm.manager.core.isolation import Isolate
from pyswarm.manager.core.operations.network_removal import network_removal_changes
from pyswarm.manager.core.operations.secrets import with_preconditions
from pyswarm.manager.core.operations.services import changed_service, created_service, new_service, removed_service
from pyswarm.manager.core.orchestrator.updates.in_place import effective_template, with_in_place_files
from pyswarm.manager.core.references.payloads import Payload, newest_secret
from pyswarm.manager.core.references.proxy_network import attached_services, backend_address, ensure_proxy_network
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL, proxy_service
from pyswarm.manager.core.tasks.revisions import revisions_in_use
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.checks import check_proxy_can_run
from pyswarm.manager.features.routes.handover import (
    pending_handovers,
    plain_http_backends,
    proxy_files,
    served_certificates,
)
from pyswarm.manager.features.routes.haproxy.config import render
from pyswarm.manager.features.routes.haproxy.container import container_spec
from pyswarm.manager.features.routes.haproxy.maps import (
    Backend,
    has_current_options,
    parse_route_maps,
    route_key,
)
from pyswarm.manager.features.routes.protection import password_files
from pyswarm.manager.features.routes.proxy_service import proxy_service_spec, remove_surplus_replicas
from pyswarm.manager.features.routes.settings import with_defaults
from pyswarm.manager.features.routes.table import ServiceRoute, all_routes, routes_in_maintenance
from pyswarm.manager.features.routes.task_pools import with_task_pools
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Update
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Config, Network, Secret, Service
from pyswarm.proto.model.routes import NO_OPTIONS, PROXY_NAME, HostCertificate, Proxy, RouteOptions
from pyswarm.proto.model.spec import ConfigSpec, ContainerSpec, SecretSpec, ServiceSpec, payload_ids_of
from pyswarm.proto.model.states import UpdateState


class ProxyPlan(Struct, frozen=True):
    """Three writes, in this order. Only `service` must be atomic; the others may not fit into one Raft entry."""

    preparation: tuple[Change, ...] = ()
    service: tuple[Change, ...] = ()
    cleanup: tuple[Change, ...] = ()


def plan_proxy(snapshot: Snapshot, *, new_id: NewId, now: float, isolate: Isolate | None = None) -> ProxyPlan:
    """Raises AlreadyExists if the proxy's name or ports are taken, and ResourceExhausted if its network is full.

    With `isolate`, a service whose routes cannot be planned has them closed, so that the others can still change.
    """
    routes, proxy = all_routes(snapshot), snapshot.find(Proxy, PROXY_NAME)
    if not routes:
        return _removal(snapshot)
    if proxy is None:
        return ProxyPlan(preparation=(Create(Proxy(PROXY_NAME)),))
    # An automatic rollback takes no lock, so it can restore a route just as the network is being removed.
    if network := ensure_proxy_network(snapshot, is_encrypted=proxy.spec.is_encrypted):
        return ProxyPlan(preparation=network)
    if not proxy.placeholder_pem:
        return ProxyPlan()
    try:
        container, payloads = _container(snapshot, proxy, routes, new_id, now)
    except Exception:
        if isolate is None or (plannable := _with_failing_closed(snapshot, proxy, routes, now, isolate)) is None:
            raise
        container, payloads = _container(snapshot, proxy, plannable, new_id, now)
    changes = _service_changes(snapshot, proxy_service_spec(snapshot, with_defaults(proxy.spec), container), new_id)
    needed = _needed_ids(snapshot.with_changes(changes, version=snapshot.version + 1))
    return ProxyPlan(tuple(payloads.created), with_preconditions(snapshot, changes), _cleanup(snapshot, needed))


def _with_failing_closed(
    snapshot: Snapshot, proxy: Proxy, routes: Sequence[ServiceRoute], now: float, isolate: Isolate
) -> list[ServiceRoute] | None:
    """Return the routes, with those of each service that cannot be planned alone closed; None to change nothing.

    If every service fails, the fault is probably not theirs, and the proxy's current files serve them better, unless a
    route waits for its protection.
    """
    failing_ids = {service.id for _, service in routes}
    for id in sorted(failing_ids):
        with isolate("service", id, step="routes"):
            _container(snapshot, proxy, [item for item in routes if item.service.id == id], lambda: "trial", now)
            failing_ids.remove(id)
    if all(service.id in failing_ids for _, service in routes):
        maps = parse_route_maps(proxy_files(snapshot))
        if all(has_current_options(maps, route) for route, _ in routes if route.options.is_protected):
            return None
    return [_closed(item) if item.service.id in failing_ids else item for item in routes]


def _closed(item: ServiceRoute) -> ServiceRoute:
    """Return a route that forwards nothing. If it were left out, a shorter path or a wildcard would get its requests.

    A protected route stays protected, so that the other routes of its host still refuse other spellings of its path.
    """
    options = RouteOptions(allow=NOBODY) if item.route.options.is_protected else NO_OPTIONS
    return ServiceRoute(
        replace(item.route, certificate="", options=options), replace(item.service, virtual_addresses=())
    )


def _container(
    snapshot: Snapshot, proxy: Proxy, routes: Sequence[ServiceRoute], new_id: NewId, now: float
) -> tuple[ContainerSpec, "_Payloads"]:
    payloads, settings = _Payloads(snapshot, new_id), with_defaults(proxy.spec)
    certificates = dict(_certificates(snapshot, with_shared_certificates(snapshot, routes), payloads))
    previous = {route: handover.backend for route, handover in pending_handovers(snapshot, routes).items()}
    backends = [previous.get(route) or Backend(route, backend_address(service)) for route, service in routes]
    backends = [_with_certificate_state(backend, certificates) for backend in backends]
    backends += plain_http_backends(snapshot, routes)
    passwords = password_files(snapshot, routes)
    files = render(
        _with_pages(snapshot, routes, with_task_pools(snapshot, backends, passwords, now=now)),
        {host: secret.id for host, secret in certificates.items()},
        proxy.account_thumbprint,
        settings,
        passwords,
    )
    container = container_spec(
        settings.image,
        configs=dict(_stored_files(files, payloads, has_hashes=bool(passwords))),
        certificates=certificates,
        placeholder=payloads.secret("placeholder", proxy.placeholder_pem.encode()),
    )
    return container, payloads


class _Payloads:
    """Finds the proxy's secrets and configs by their purpose and content, and creates the missing ones."""

    def __init__(self, snapshot: Snapshot, new_id: NewId) -> None:
        self._new_id = new_id
        stored = {(p.spec.labels[PROXY_LABEL], p.spec.data): p for p in _stored_payloads(snapshot)}
        self._secrets = {key: p for key, p in stored.items() if isinstance(p, Secret)}
        self._configs = {key: p for key, p in stored.items() if isinstance(p, Config)}
        self.created: list[Change] = []

    def secret(self, purpose: str, data: bytes) -> Secret:
        if (purpose, data) not in self._secrets:
            id = self._new_id()
            spec = SecretSpec(name=f"{PROXY_NAME}-{purpose}-{id}", labels={PROXY_LABEL: purpose}, data=data)
            self._secrets[purpose, data] = Secret(id, spec=spec)
            self.created.append(Create(self._secrets[purpose, data]))
        return self._secrets[purpose, data]

    def config(self, purpose: str, data: bytes) -> Config:
        if (purpose, data) not in self._configs:
            id = self._new_id()
            spec = ConfigSpec(name=f"{PROXY_NAME}-{purpose}-{id}", labels={PROXY_LABEL: purpose}, data=data)
            self._configs[purpose, data] = Config(id, spec=spec)
            self.created.append(Create(self._configs[purpose, data]))
        return self._configs[purpose, data]


def _stored_files(
    files: Mapping[str, bytes], payloads: _Payloads, *, has_hashes: bool
) -> Iterator[tuple[str, Payload]]:
    """Yield each file's name with the config or secret that holds it."""
    for name, data in files.items():
        if name == "haproxy.cfg" and has_hashes:
            yield name, payloads.secret(name, data)
        else:
            yield name, payloads.config(name, data)


def _certificates(
    snapshot: Snapshot, routes: Sequence[ServiceRoute], payloads: _Payloads
) -> Iterator[tuple[str, Secret]]:
    """Yield each host's secret. Users' secrets are copied in normalized form: one bad file would break all hosts."""
    served_ids = served_certificates(snapshot)
    for host, name in {route.host: route.certificate for route, _ in routes if route.protocol == "https"}.items():
        if not name:
            record = snapshot.find(HostCertificate, host)
            secret_id = record.secret_id if record is not None and record.secret_id else served_ids.get(host, "")
            if (secret := snapshot.secret(secret_id)) is not None:
                yield host, secret
        elif (user_secret := newest_secret(snapshot, name)) is not None:
            try:
                bundle = inspect_pem(user_secret.spec.data)
            except InvalidArgument:
                continue  # `route ls` and `why` report it
            yield host, payloads.secret("copy", bundle.pem)


def _with_certificate_state(backend: Backend, certified_hosts: Collection[str]) -> Backend:
    host = backend.route.host
    is_covered = not host or host in certified_hosts or wildcard_of(host) in certified_hosts
    return dataclasses.replace(backend, lacks_certificate=backend.route.protocol == "https" and not is_covered)


def _with_pages(snapshot: Snapshot, routes: Sequence[ServiceRoute], backends: Sequence[Backend]) -> list[Backend]:
    """Match by host and path: during a handover, a backend has its route's former port or protocol."""
    pages = {route_key(route): each.page for route, each in routes_in_maintenance(snapshot, routes).items()}
    return [
        dataclasses.replace(backend, pool=None, page=page) if (page := pages.get(route_key(backend.route))) else backend
        for backend in backends
    ]


def _service_changes(snapshot: Snapshot, spec: ServiceSpec, new_id: NewId) -> tuple[Change, ...]:
    service = proxy_service(snapshot)
    if service is None:
        check_proxy_can_run(snapshot)
        return created_service(snapshot, new_service(snapshot, spec, new_id))
    if service.spec == spec:
        return ()
    update, *others = changed_service(snapshot, service, spec, rollback=False)
    assert isinstance(update, Update)
    assert isinstance(update.object, Service)
    # The previous spec's files are deleted, so there is nothing to roll back to.
    changed = replace(update.object, previous_spec=None)
    keeps_tasks = with_in_place_files(service.spec.task_template, spec.task_template) == spec.task_template
    if keeps_tasks and service.update_status.state is UpdateState.PAUSED:
        changed = replace(changed, update_status=service.update_status)  # new files do not repair a broken image
    return (Update(changed), *others, *remove_surplus_replicas(snapshot, changed))


def _needed_ids(snapshot: Snapshot) -> set[str]:
    service = proxy_service(snapshot)
    assert service is not None
    needed = set(payload_ids_of(service.spec.task_template))
    for revision in revisions_in_use(snapshot, service):
        needed.update(payload_ids_of(effective_template(service, revision)))
    return needed


def _removal(snapshot: Snapshot) -> ProxyPlan:
    service, network = proxy_service(snapshot), snapshot.find(Network, PROXY_NETWORK_ID)
    changes = () if service is None else removed_service(service)
    if network is not None and not network.is_going and not attached_services(snapshot):
        changes += network_removal_changes(snapshot, network)
    return ProxyPlan(service=changes, cleanup=_cleanup(snapshot, ()))


def _cleanup(snapshot: Snapshot, needed_ids: Collection[str]) -> tuple[Change, ...]:
    unused = (p for p in _stored_payloads(snapshot) if p.id not in needed_ids)
    return tuple(Delete(KIND_OF[type(p)].name, p.id) for p in unused)


def _stored_payloads(snapshot: Snapshot) -> list[Payload]:
    payloads: list[Payload] = [*snapshot.secrets(), *snapshot.configs()]
    return [payload for payload in payloads if PROXY_LABEL in payload.spec.labels]
