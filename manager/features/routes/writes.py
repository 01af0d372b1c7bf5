"""Hooks that add route handling to the writes of services and secrets (pure).

A planner calls `prepare_proxy_network` before it allocates addresses, and `finish_routes` on its complete changes, so
that routes and ports can move between the services of one deploy. The rules are in checks.py, which a cluster without
routes never imports.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.updates.in_place import with_in_place_files
from pyswarm.manager.features.routes.checks import check_routes
from pyswarm.manager.features.routes.network import (
    PROXY_NETWORK,
    ensure_proxy_network,
    with_proxy_network,
    without_proxy_network,
)
from pyswarm.manager.features.routes.ownership import is_managed, proxy_service
from pyswarm.manager.features.routes.table import has_routes, proxy_settings
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.formats import NotUpgradedYet, can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec


def joins_proxy_network(spec: ServiceSpec) -> bool:
    return bool(spec.endpoint_spec.routes) or is_managed(spec)


def as_requested(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the network that the managers add to it."""
    is_attached = joins_proxy_network(spec) or PROXY_NETWORK in spec.task_template.networks
    return without_proxy_network(spec) if is_attached else spec


def with_proxy_network_kept(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Keep a service on the proxy's network after its last route, until a later update replaces its tasks anyway.

    The proxy sends it requests until the route's new service is ready (handover.py). `spec` is resolved.
    """
    if joins_proxy_network(spec) or PROXY_NETWORK not in service.spec.task_template.networks:
        return spec
    old, new = without_proxy_network(service.spec).task_template, spec.task_template
    # Other networks or nodes may not allow the proxy's network.
    can_stay = (old.networks, old.placement.constraints) == (new.networks, new.placement.constraints)
    should_stay = service.spec.endpoint_spec.routes or with_in_place_files(old, new) == new
    return with_proxy_network(spec) if can_stay and should_stay else spec


def with_requested_specs(service: Service) -> Service:
    """Return a service as the API shows it: clients compare its specs with their files, and send them back."""
    spec, previous = as_requested(service.spec), service.previous_spec and as_requested(service.previous_spec)
    is_same = spec is service.spec and previous is service.previous_spec
    return service if is_same else replace(service, spec=spec, previous_spec=previous)


def prepare_proxy_network(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> tuple[Snapshot, tuple[Change, ...]]:
    """Create the proxy's network if a spec needs it. Return the snapshot with these changes, and the changes."""
    if not any(spec.endpoint_spec.routes for spec in specs):
        return snapshot, ()
    if not can_store(snapshot, "EndpointSpec.routes"):
        raise NotUpgradedYet("a route is not available until all managers are upgraded")
    changes = ensure_proxy_network(snapshot, is_encrypted=proxy_settings(snapshot).is_encrypted)
    return snapshot.with_changes(changes, version=snapshot.version + 1) if changes else snapshot, changes


def finish_routes(snapshot: Snapshot, changes: Sequence[Change]) -> tuple[Change, ...]:
    """Check the routes as they will be after `changes`. Return the changes, and any that must be written with them.

    Raises AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted.
    """
    if not (has_routes(snapshot) or any(map(_writes_routes, changes)) or proxy_service(snapshot)):
        return tuple(changes)

    return (*changes, *check_routes(snapshot, changes))


def _writes_routes(change: Change) -> bool:
    written = change.object if isinstance(change, (Create, Update)) else None
    return isinstance(written, Service) and bool(written.spec.endpoint_spec.routes)
