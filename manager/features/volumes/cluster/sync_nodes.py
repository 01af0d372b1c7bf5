"""Where a volume with `standby: sync` can be, and when that option is refused (pure)."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES, NO_SYNC_VOLUMES, SYNC_VOLUMES
from pyswarm.common.specs.storage.cluster_volumes import SYNC, cluster_mounts, cluster_options, declared_options
from pyswarm.common.values.units import format_bytes
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.volumes.cluster_state import cluster_of, find_cluster_volume
from pyswarm.manager.core.volumes.cluster_users import is_created
from pyswarm.manager.core.volumes.locations import NAMES_MAX
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.volumes import ManagedVolume

NODES_REMEDY: Final = (
    "It needs two nodes with drbd-utils, and the managers' quorum must survive the loss of either: three managers, or "
    "one manager and two workers. Restart pyswarmd after installing. Otherwise use an interval, as in `standby: 10s`."
)
_MANAGERS_MIN: Final = 3


def needs_device(volume: ManagedVolume) -> bool:
    return cluster_of(volume).device is not None or cluster_of(volume).options.get("standby") == SYNC


def sync_refusal(snapshot: Snapshot, node: Node) -> str:
    """Return why a node cannot have a device, as the rest of a sentence about it, or ""."""
    if SYNC_VOLUMES not in node.description.features or not node.number:
        return f"cannot have `standby: sync`: {_unmet_requirement(node)}"
    if node.role is Role.MANAGER and sum(other.role is Role.MANAGER for other in snapshot.nodes()) < _MANAGERS_MIN:
        return "cannot have `standby: sync`: the managers would lose their quorum with it"
    return ""


def _unmet_requirement(node: Node) -> str:
    features = node.description.features
    if SYNC_VOLUMES in features:
        return "it has yet to join the overlay network"
    if CLUSTER_VOLUMES not in features:
        return "it does not support cluster volumes, which need btrfs-progs"
    causes = (feature.removeprefix(NO_SYNC_VOLUMES) for feature in features if feature.startswith(NO_SYNC_VOLUMES))
    return next(causes, "it needs drbd-utils, or this version of pyswarm to report another cause")


def pair_refusal(snapshot: Snapshot, volume: ManagedVolume) -> str:
    """Return why one of a device's nodes no longer qualifies, as after the demotion of a manager, or ""."""
    nodes = filter(None, map(snapshot.node, (volume.node_id, cluster_of(volume).standby_node_id)))
    return next((f"node {node_name(node)} {why}" for node in nodes if (why := sync_refusal(snapshot, node))), "")


def sync_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    """Yield warnings about the conversions that these specs start, and about constraints that leave no standby."""
    for spec in specs:
        yield from _conversion_warnings(snapshot, spec)
        if _sync_volume_names(spec) and _constraints_leave_no_pair(snapshot, spec):
            yield (
                f"service {spec.name}: its constraints leave fewer than two nodes for `standby: sync`, so its "
                "task cannot fail over. Relax them."
            )


def _conversion_warnings(snapshot: Snapshot, spec: ServiceSpec) -> Iterator[str]:
    deployed = snapshot.service_by_name(spec.name)
    sync_before = set[str]() if deployed is None else _sync_volume_names(deployed.spec)
    sync_after = _sync_volume_names(spec)
    for name in sorted(sync_before ^ sync_after):
        volume = find_cluster_volume(snapshot, name)
        is_mounted = name in cluster_mounts(spec.task_template, spec.name, 1)
        if not is_mounted or volume is None or not is_created(volume):
            continue

        wants_device = name in sync_after
        if wants_device != needs_device(volume):
            change = "gets" if wants_device else "loses"
            yield f"service {spec.name} is stopped while volume {name} is copied, which {change} `standby: sync`."


def _constraints_leave_no_pair(snapshot: Snapshot, spec: ServiceSpec) -> bool:
    """Whether the cluster has two nodes for a device, but fewer than two of them satisfy the service's constraints."""
    capable = [node for node in snapshot.nodes() if not sync_refusal(snapshot, node)]
    allowed = [node for node in capable if satisfies(node, spec.task_template.placement.constraints)]
    return len(allowed) < 2 <= len(capable)


def _sync_volume_names(spec: ServiceSpec) -> set[str]:
    mounts = cluster_mounts(spec.task_template, spec.name, 1)
    return {name for name, mount in mounts.items() if declared_options(mount).get("standby") == SYNC}


def check_sync_options(snapshot: Snapshot, volume: ManagedVolume, options: Mapping[str, str]) -> None:
    """Raise FailedPrecondition if a volume cannot change to these valid options. `volume` has those before."""
    cluster, parsed = cluster_of(volume), cluster_options(options)
    if not parsed.is_sync:
        return
    if cluster.device is not None and parsed.limit_bytes < cluster.device.size_bytes:
        raise FailedPrecondition(
            f"limit-bytes of volume {volume.name} cannot fall below {format_bytes(cluster.device.size_bytes)}: with "
            "`standby: sync` it is the size of a device",
            remedy="To shrink it, set `standby: off`, wait for the conversion, and set `sync` with the lower limit.",
        )
    if needs_device(volume):
        return
    refusals = {n.id: f"node {node_name(n)} {why}" for n in snapshot.nodes() if (why := sync_refusal(snapshot, n))}
    if snapshot.count("node") - len(refusals) < 2:
        reasons = "".join(f"; {refusal}" for refusal in list(refusals.values())[:NAMES_MAX])
        raise FailedPrecondition(f"volume {volume.name} has no two nodes to be on{reasons}", remedy=NODES_REMEDY)
    if volume.node_id in refusals:
        raise FailedPrecondition(
            f"volume {volume.name} cannot be converted: its {refusals[volume.node_id]}",
            remedy=f"Move it first: `pyswarm volume move {volume.name} --to NODE`.",
        )
