"""Plan the creation of networks (pure). Networks are immutable; their removal is in network_removal.py.

Specs arrive validated (common/validation/network.py); names and subnets are checked here.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.manager.core.allocator.subnets import SubnetAllocator
from pyswarm.manager.store.changes import Change, Create, NewId, Plan, Update
from pyswarm.manager.store.kinds import YES, name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, NotFound, Reason
from pyswarm.proto.model.networks import BRIDGE, ENCRYPTED_OPTION, MTU_OPTION, OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import Network

SUPPORTED_OPTIONS: Final = frozenset({ENCRYPTED_OPTION, MTU_OPTION})


class NetworkStep(Struct, frozen=True):
    """The outcome for one network; `action` is the word that is shown for it."""

    network: Network
    action: str
    changes: tuple[Change, ...] = ()
    warnings: tuple[str, ...] = ()


def create_network(snapshot: Snapshot, spec: NetworkSpec, *, new_id: NewId) -> tuple[Plan, tuple[str, ...]]:
    """Return the plan and its warnings. Raises AlreadyExists for a used name, and any error of `new_networks`."""
    if (existing := snapshot.named(Network, spec.name)) is not None:
        raise AlreadyExists(
            f"a network called {existing.spec.name} already exists",
            remedy=f"Choose another name, or remove it first: `pyswarm network rm {existing.spec.name}`.",
            reason=Reason.NAME_TAKEN,
        )
    (step,) = new_networks(snapshot, (spec,), new_id=new_id)
    return Plan(step.changes, why=f"network {spec.name} was created"), step.warnings


def new_networks(snapshot: Snapshot, requested: Sequence[NetworkSpec], *, new_id: NewId) -> list[NetworkStep]:
    """Return a step for each network. A network that is being removed is restored if it has the same spec.

    The names must be free. Raises NotFound for a missing config network, and allocation errors.
    """
    if not requested:
        return []
    specs = [with_config_network(snapshot, request) for request in requested]
    removed: dict[str, list[Network]] = {}
    for network in snapshot.found_by(Network, "going", YES):
        removed.setdefault(network.spec.name, []).append(network)
    restored = [
        next((n for n in removed.get(spec.name, ()) if not differing_fields(n.spec, spec)), None) for spec in specs
    ]
    subnets = SubnetAllocator(snapshot)
    # Reserve all requested subnets first, so that an automatically chosen one cannot take them.
    for spec, old in zip(specs, restored, strict=True):
        if old is None and not spec.config_only:
            subnets.reserve(spec)
    return [_step(spec, old, subnets, new_id) for spec, old in zip(specs, restored, strict=True)]


def with_config_network(snapshot: Snapshot, spec: NetworkSpec) -> NetworkSpec:
    """Return the spec with the settings of its configuration network. Raises NotFound, InvalidArgument."""
    if not spec.config_from:
        return spec
    base = snapshot.named(Network, spec.config_from) or snapshot.find(Network, spec.config_from)
    if base is None or not base.spec.config_only:
        raise NotFound(
            f"network {spec.name}: there is no configuration network {spec.config_from}",
            remedy=f"Create it first: `pyswarm network create --config-only {spec.config_from}`.",
        )
    config = base.spec
    if config.is_encrypted and spec.driver == BRIDGE:
        raise InvalidArgument(
            f"network {spec.name}: {config.name} asks for encryption, which a bridge network cannot have",
            remedy="Use `--driver overlay`, or a configuration network without encryption.",
        )
    return replace(
        spec,
        config_from=config.name,
        subnets=config.subnets,
        options=config.options,
        ipam_options=config.ipam_options,
        ipv6=config.ipv6,
    )


def differing_fields(one: NetworkSpec, other: NetworkSpec) -> list[str]:
    """Return the names of the fields in which two specs differ in meaning."""
    one, other = (replace(s, name=name_key(s.name), driver=s.driver or OVERLAY) for s in (one, other))
    return [name for name in one.__struct_fields__ if getattr(one, name) != getattr(other, name)]


def _step(spec: NetworkSpec, old: Network | None, subnets: SubnetAllocator, new_id: NewId) -> NetworkStep:
    if old is not None:
        return NetworkStep(old, "created", (Update(replace(old, is_going=False)),))
    network, warnings = Network(id=new_id(), spec=spec), _ignored_option_warnings(spec)
    if not spec.config_only:
        allocation = subnets.allocate(spec)
        network = replace(network, subnets=allocation.subnets, vni=allocation.vni)
        warnings += allocation.warnings
    return NetworkStep(network, "created", (Create(network),), warnings)


def _ignored_option_warnings(spec: NetworkSpec) -> tuple[str, ...]:
    names = sorted((spec.options.keys() - SUPPORTED_OPTIONS) | spec.ipam_options.keys())
    return (f"network {spec.name}: these options are kept, and have no effect: {', '.join(names)}",) if names else ()
