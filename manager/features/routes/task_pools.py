"""List the tasks of the services that have sticky routes, for the proxy to connect to directly (pure)."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Final

from pyswarm.common.rules.tasks.slot_health import is_ready, stable_at
from pyswarm.manager.core.dispatcher.networks.views import addresses_of, is_placed
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.references.proxy_network import attached_services, backend_address, routed_services
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.routes.haproxy.config import section_bytes
from pyswarm.manager.features.routes.haproxy.maps import Backend, PooledTask, TaskPool, map_entries
from pyswarm.manager.features.routes.haproxy.sticky import POOL_RULE_BYTES, TASK_BYTES
from pyswarm.manager.features.routes.htpasswd import PasswordFile
from pyswarm.manager.features.routes.protection import password_files
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Service, Task
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.states import TaskState

POOL_BYTES_MAX: Final = 400_000
"""What pools may add to haproxy.cfg, beyond OPTION_BYTES_MAX. Scaling is never refused because of it."""


def is_sticky(route: Route) -> bool:
    return route.options.sticky and not route.options.redirect


def with_task_pools(
    snapshot: Snapshot, backends: Sequence[Backend], passwords: Mapping[str, PasswordFile], *, now: float
) -> list[Backend]:
    """Give each sticky backend its pool. The largest pools that do not fit are left out, and use the virtual IP."""
    addresses = {backend.address for backend in backends if is_sticky(backend.route) and backend.address}
    if not addresses:
        return list(backends)
    services = {backend_address(service): service for service in attached_services(snapshot)}
    tasks = {address: tuple(_pooled_tasks(snapshot, services[address], now)) for address in addresses}
    entries = [entry for by_key in map_entries(backends).values() for entry in by_key.values()]
    sticky = [entry for entry in entries if is_sticky(entry.backend.route) and entry.backend.address]
    sections, pooled, size = set(), {}, 0
    for entry in sorted(sticky, key=lambda entry: len(tasks[entry.backend.address])):
        address, port = entry.backend.address, entry.backend.route.target_port
        if (section := (entry.section, address, port)) not in sections:
            size += section_bytes(entry.section, passwords) + POOL_RULE_BYTES + TASK_BYTES * len(tasks[address])
            if size > POOL_BYTES_MAX:
                continue
            sections.add(section)
        pooled[entry.backend] = replace(entry.backend, pool=TaskPool(services[address].id, port, tasks[address]))
    return [pooled.get(backend, backend) for backend in backends]


def sticky_problems(snapshot: Snapshot, *, now: float) -> dict[str, Problem]:
    """Return a warning by the id of each service whose pool does not fit."""
    routes = all_routes(snapshot)
    backends = [Backend(route, backend_address(service)) for route, service in routes]
    if not any(is_sticky(backend.route) for backend in backends):
        return {}
    backends = with_task_pools(snapshot, backends, password_files(snapshot, routes), now=now)
    return {
        service.id: Problem(
            f"service {service.spec.name} is balanced without a sticky cookie: the proxy's list of "
            "the tasks of all sticky routes is full",
            "Run fewer replicas of sticky services, or remove `sticky` from the routes that do not need it.",
        )
        for (route, service), backend in zip(routes, backends, strict=True)
        if is_sticky(route) and backend.address and backend.pool is None
    }


def seconds_until_stable(snapshot: Snapshot, *, now: float) -> float | None:
    """Return how long it is until a running task joins its pool without a change in the store, or None."""
    services = (svc for svc in routed_services(snapshot) if any(map(is_sticky, svc.spec.endpoint_spec.routes)))
    times = (listed_at for service in services for _, listed_at in _listing_times(snapshot, service, now))
    return min((listed_at - now for listed_at in times if now < listed_at < inf), default=None)


def _pooled_tasks(snapshot: Snapshot, service: Service, now: float) -> Iterator[PooledTask]:
    for task, listed_at in sorted(_listing_times(snapshot, service, now), key=lambda item: item[0].id):
        if listed_at <= now and is_placed(task) and not is_lost(snapshot.node(task.node_id)):
            revision = snapshot.revision_of(task)
            if revision is not None and (address := addresses_of(task, revision).get(PROXY_NETWORK_ID)):
                yield PooledTask(task.id, address, is_ready(task))


def _listing_times(snapshot: Snapshot, service: Service, now: float) -> Iterator[tuple[Task, float]]:
    """Yield each live task with the time from which it may be listed, which in a crash loop is when that ends.

    Each change of a list reloads the proxy, and the WebSockets of all routes outlast only so many reloads.
    """
    assessment = Assessor(snapshot, now=now).assess(service)
    yield from ((task, -inf) for task in assessment.steady)
    for slot in assessment.slots:
        for task in slot.live:
            if slot.state is HealthState.CRASH_LOOP and task is slot.task:
                yield task, stable_at(task) if task.state is TaskState.RUNNING else inf
            else:
                yield task, -inf
