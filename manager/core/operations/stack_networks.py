"""Plan the changes to a stack's networks when it is deployed, pruned or removed (pure).

A network belongs to the stack that created it, by its label. An existing network is used as it is, regardless of its
creator.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from pyswarm.manager.core.allocator.network_usage import present_networks
from pyswarm.manager.core.allocator.subnets import hidden_range_warnings
from pyswarm.manager.core.operations.network_removal import current_use, describe_names, network_removal_changes
from pyswarm.manager.core.operations.networks import NetworkStep, differing_fields, new_networks, with_config_network
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.store.changes import NewId
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Network
from pyswarm.proto.model.spec import ServiceSpec


def networks_of_stack(snapshot: Snapshot, stack: str) -> list[Network]:
    """Return the networks that a stack created, sorted by name."""
    networks = [network for network in present_networks(snapshot) if network.spec.labels.get(STACK_LABEL) == stack]
    return sorted(networks, key=lambda network: network.spec.name)


def apply_networks(
    snapshot: Snapshot, stack: str, requested: Sequence[NetworkSpec], *, new_id: NewId
) -> list[NetworkStep]:
    """Return a step for each network of a stack.

    Raises InvalidArgument for a duplicate name, and any error of `new_networks`.
    """
    specs: dict[str, NetworkSpec] = {}
    for request in requested:
        spec = replace(request, labels={**request.labels, STACK_LABEL: stack})
        if differing_fields(specs.setdefault(name_key(spec.name), spec), spec):
            raise InvalidArgument(f"stack {stack} has two networks called {spec.name}", remedy="Rename one of them.")
    existing = {key: network for key in specs if (network := snapshot.named(Network, key)) is not None}
    created = iter(new_networks(snapshot, [spec for key, spec in specs.items() if key not in existing], new_id=new_id))
    return [
        _unchanged(snapshot, existing[key], spec) if key in existing else next(created) for key, spec in specs.items()
    ]


def check_no_implicit_detach(snapshot: Snapshot, stack: str, requested: Sequence[ServiceSpec]) -> None:
    """Raise FailedPrecondition for a service that would lose its networks without `leaves_networks`."""
    deployed = (snapshot.service_by_name(request.name) for request in requested if not request.task_template.networks)
    if detached := [
        s.spec.name for s in deployed if s and s.stack == stack and as_requested(s.spec).task_template.networks
    ]:
        raise FailedPrecondition(
            f"this deploy would take {describe_names('service', detached)} off all networks, and the client did not "
            "request that explicitly",
            remedy="Give the services their networks, or set `leaves_networks` in the request.",
        )


def drop_networks(snapshot: Snapshot, networks: Iterable[Network]) -> list[NetworkStep]:
    """Remove networks, except those still in use. `snapshot` has the stack's services as they will be."""
    return [
        NetworkStep(network, "kept", warnings=(f"network {network.spec.name} stays: it is in use by {use.users}",))
        if (use := current_use(snapshot, network)) is not None
        else NetworkStep(network, "removed", network_removal_changes(snapshot, network))
        for network in networks
    ]


def _unchanged(snapshot: Snapshot, network: Network, request: NetworkSpec) -> NetworkStep:
    current, desired = (_without_stack(spec) for spec in (network.spec, with_config_network(snapshot, request)))
    if not (fields := differing_fields(current, desired)):
        return NetworkStep(network, "unchanged", warnings=hidden_range_warnings(snapshot, network))
    warning = (
        f"network {network.spec.name} exists, and stays as it is, although the stack file differs in: "
        f"{', '.join(fields)}. To apply the change, give it another name, or remove it with its services and "
        "deploy again."
    )
    if desired.is_encrypted and not current.is_encrypted:
        warning += " Until then it is not encrypted."
    return NetworkStep(network, "unchanged", warnings=(warning, *hidden_range_warnings(snapshot, network)))


def _without_stack(spec: NetworkSpec) -> NetworkSpec:
    return replace(spec, labels={key: value for key, value in spec.labels.items() if key != STACK_LABEL})
