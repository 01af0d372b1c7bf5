"""Resolve the networks that a service spec names (pure). Their ids are filled in when it is written, as for secrets."""

from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.allocator.network_usage import networks_of, present_networks
from pyswarm.manager.core.references.proxy_network import joins_proxy_network, with_proxy_network, without_proxy_network
from pyswarm.manager.core.tasks.revisions import revisions_in_use
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.networks import BUILT_IN, PROXY_NETWORK_ID, NetworkReference
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.spec import ServiceSpec

SHORT_ID_LENGTH: Final = 12
"""The length of ids in listings. Anything shorter is a name, so that a missing network cannot match another's id."""


def with_networks(snapshot: Snapshot, spec: ServiceSpec, *, is_rollback: bool = False) -> ServiceSpec:
    """Return the spec with the ids and names of its networks, sorted by name, and then the proxy's if it has routes.

    Raises NotFound, FailedPrecondition for a rollback whose network is gone, InvalidArgument.
    """
    if joins_proxy_network(spec):
        return with_proxy_network(_with_own_networks(snapshot, without_proxy_network(spec), is_rollback=is_rollback))
    return _with_own_networks(snapshot, spec, is_rollback=is_rollback)


def _with_own_networks(snapshot: Snapshot, spec: ServiceSpec, *, is_rollback: bool) -> ServiceSpec:
    template = spec.task_template
    if not template.networks:
        return spec
    references: dict[str, NetworkReference] = {}
    for requested in template.networks:
        reference = _resolve(snapshot, spec.name, requested, is_rollback=is_rollback)
        if references.setdefault(reference.network_name, reference) is not reference:
            raise InvalidArgument(
                f"service {spec.name}: it is on network {reference.network_name} twice",
                remedy="Name each network once, with all of its aliases.",
            )
    return replace(
        spec, task_template=replace(template, networks=tuple(references[name] for name in sorted(references)))
    )


def restore_removed_networks(
    snapshot: Snapshot, service: Service, spec: ServiceSpec
) -> tuple[Snapshot, tuple[Change, ...]]:
    """Restore removed networks of an earlier spec that are still in use. Return the new snapshot and the changes.

    A deploy prunes a network before it is known whether the update that stops using it will succeed.
    """
    template = without_proxy_network(spec).task_template
    removed = [n for n in networks_of(snapshot, template) if n.is_going and not snapshot.named(Network, n.spec.name)]
    if not removed:
        return snapshot, ()
    revisions = revisions_in_use(snapshot, service)
    needed_ids = {reference.network_id for revision in revisions for reference in revision.task_template.networks}
    changes = tuple(Update(replace(network, is_going=False)) for network in removed if network.id in needed_ids)
    return snapshot.with_changes(changes, version=snapshot.version + 1), changes


def _resolve(snapshot: Snapshot, service: str, requested: NetworkReference, *, is_rollback: bool) -> NetworkReference:
    name = requested.network_name or requested.network_id
    if name in BUILT_IN:
        return replace(requested, network_id=name, network_name=name)
    network = find_network(snapshot, requested.network_id, name)
    if network is None and is_rollback:
        raise FailedPrecondition(
            f"service {service} was on network {name} before, which has been removed",
            remedy=f"Create it again, then roll back: `pyswarm network create {name}`.",
        )
    if network is None:
        raise NotFound(
            f"service {service} uses network {name}, which does not exist",
            remedy=f"Create it first: `pyswarm network create {name}`.",
        )
    if network.id == PROXY_NETWORK_ID:
        raise InvalidArgument(
            f"service {service}: network {network.spec.name} is managed by pyswarm for routes",
            remedy="Leave it out. A service with a route joins it automatically.",
        )
    if network.spec.config_only:
        raise InvalidArgument(
            f"service {service}: network {name} is config-only, so containers cannot attach to it",
            remedy=f"Create a network from it: `pyswarm network create --config-from {name} NAME`.",
        )
    return replace(requested, network_id=network.id, network_name=network.spec.name)


def find_network(snapshot: Snapshot, id: str, name: str) -> Network | None:
    """Return the network with this id or, if it was removed, the one that now has its name."""
    for network in (snapshot.find(Network, id), snapshot.named(Network, name), snapshot.find(Network, name)):
        if network is not None and not network.is_going:
            return network
    matches = [n for n in present_networks(snapshot) if n.id.startswith(name)] if len(name) >= SHORT_ID_LENGTH else []
    return matches[0] if len(matches) == 1 else None
