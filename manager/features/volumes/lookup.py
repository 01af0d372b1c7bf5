"""Resolve the volume, target and nodes that a request names, and check the request's preconditions (pure)."""

from collections.abc import Mapping, Sequence

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.specs.storage.volume_options import LOCAL, is_named_volume
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.manager.api.selection import one_node
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.volumes.cluster_state import find_cluster_volume, is_healthy
from pyswarm.manager.core.volumes.records import find_record, record_for
from pyswarm.manager.features.volumes.cluster.problems import primary_problem
from pyswarm.manager.features.volumes.cluster.standbys import cluster_set
from pyswarm.manager.features.volumes.operations import node_refusal, operation_on
from pyswarm.manager.features.volumes.sets import nodes_with_volume, refusal_of_destination, volume_set
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.objects import Revision
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.volumes import Backup, BackupTarget, ManagedVolume


def one_volume(snapshot: Snapshot, name: str, node: str) -> ManagedVolume:
    """Return the record of a volume, which may not be stored yet. `node` may be empty, or name a removed node."""
    check_volume_name(name)
    if (volume := find_cluster_volume(snapshot, name)) is not None:
        check_not_removing(volume)
        return volume
    nodes = nodes_with_volume(snapshot, name)
    if node:
        node_id = _named_node(snapshot, name, node, nodes)
    elif len(nodes) == 1:
        (node_id,) = nodes
    elif nodes:
        raise InvalidArgument(
            f"{len(nodes)} nodes have a volume {name}: {', '.join(sorted(nodes.values())[:10])}",
            remedy="Choose one with --node.",
        )
    else:
        check_is_directory(snapshot, name, "")
        raise NotFound(
            f"the managers know of no volume {name}: it was removed, or no service has used it",
            remedy="`pyswarm volume ls --nodes` lists all volumes. Name the node of an unused one with --node.",
        )
    return record_for(snapshot, name, node_id, nodes.get(node_id, ""))


def _named_node(snapshot: Snapshot, name: str, reference: str, nodes: Mapping[str, str]) -> str:
    """Return the node's id. Nodes with the volume are preferred: a new node may reuse a removed node's hostname."""
    matches = [id for id, known_name in nodes.items() if reference in (id, known_name)]
    if len(matches) > 1:
        raise InvalidArgument(
            f"{len(matches)} nodes called {reference} have a volume {name}: {', '.join(matches)}",
            remedy="Give the node's ID with --node.",
        )
    return matches[0] if matches else one_node(snapshot, reference).id


def whole_set(snapshot: Snapshot, volume: ManagedVolume) -> list[ManagedVolume]:
    """Return the records of the volume's set, the volume itself first."""
    if volume.cluster is not None:
        return cluster_set(snapshot, volume)
    others = [name for name in volume_set(snapshot, volume.name, volume.node_id) if name != volume.name]
    return [volume, *(record_for(snapshot, name, volume.node_id, volume.node_name) for name in others)]


def one_target(snapshot: Snapshot, name: str) -> BackupTarget:
    """Return the target of this name or, without a name, the cluster's only one."""
    names = [target.id for target in snapshot.all(BackupTarget)]
    if not names:
        raise FailedPrecondition(
            "the cluster has no backup target", remedy="Create one with `pyswarm volume target create`."
        )
    if not name and len(names) > 1:
        raise InvalidArgument(
            f"the volume has no backup policy, and there are several targets: {', '.join(names)}",
            remedy="Name the target, or set it with `pyswarm volume update --backup TARGET`.",
        )
    target = snapshot.find(BackupTarget, name or names[0])
    if target is None:
        raise NotFound(f"no such backup target: {name}", remedy=f"The targets are {', '.join(names)}.")
    return target


def writable_target(snapshot: Snapshot, name: str) -> BackupTarget:
    target = one_target(snapshot, name)
    if target.is_paused:
        raise FailedPrecondition(
            f"backup target {target.id} is paused, because this cluster was restored from a backup",
            remedy=f"If the original cluster no longer writes to it, run `pyswarm volume target resume {target.id}`.",
        )
    return target


def available_backups(snapshot: Snapshot, volume: ManagedVolume) -> list[Backup]:
    """Return the backups whose target exists, oldest first. The others stay listed, in case it is created again."""
    return [backup for backup in volume.backups if snapshot.find(BackupTarget, backup.target or volume.policy.target)]


def removed_target_error(volume: ManagedVolume, backup: Backup) -> FailedPrecondition:
    return FailedPrecondition(
        f"backup {backup.id} of volume {volume.name} is in backup target {backup.target}, which was removed",
        remedy="Create that target again with the same name, URL and key file: `pyswarm volume target create`.",
    )


def target_name_of(snapshot: Snapshot, volume: ManagedVolume) -> str:
    """Return the target that has the volume's backups, according to its record."""
    return volume.policy.target or next((backup.target for backup in reversed(available_backups(snapshot, volume))), "")


def check_available(snapshot: Snapshot, volumes: Sequence[ManagedVolume]) -> None:
    """Raise unless an operation can start on these volumes of one node."""
    for volume in volumes:
        check_usable(snapshot, volume)
    if (refusal := node_refusal(snapshot, volumes[0])) is not None:
        raise refusal
    for volume in volumes:
        check_is_directory(snapshot, volume.name, volume.node_id)
        check_idle(snapshot, volume.name, volume.node_id)


def check_usable(snapshot: Snapshot, volume: ManagedVolume) -> None:
    """Raise if this is a cluster volume whose data cannot be used now."""
    if volume.cluster is None or is_healthy(snapshot, volume):
        return
    check_idle(snapshot, volume.name, volume.node_id)
    if (problem := primary_problem(snapshot, volume)) is not None:
        cause = ": ".join(filter(None, (problem.message, problem.cause)))
        raise FailedPrecondition(f"volume {volume.name} cannot be used: {cause}", remedy=problem.remedy)
    if volume.sealed_by:
        raise FailedPrecondition(
            f"node {volume.node_name} has not made volume {volume.name} usable again yet after a failed operation",
            remedy="Try again in a few seconds.",
        )
    raise FailedPrecondition(f"volume {volume.name} has no data yet", remedy="Start a service that mounts it.")


def check_not_removing(volume: ManagedVolume) -> None:
    if volume.cluster is not None and volume.cluster.is_removing:
        raise FailedPrecondition(
            f"volume {volume.name} is being removed",
            remedy="Wait until its nodes have deleted it. If one of them is lost, remove that with `pyswarm node rm`.",
        )


def check_idle(snapshot: Snapshot, name: str, node_id: str) -> None:
    if (operation := operation_on(snapshot, name, node_id)) is not None:
        raise FailedPrecondition(
            f"a {operation.kind.name.lower()} of volume {name} is in progress (operation {operation.id})",
            remedy=f"Wait until it has ended, or stop it with `pyswarm volume cancel {name}`.",
        )


def check_is_directory(snapshot: Snapshot, name: str, node_id: str) -> None:
    """Raise if a service mounts the volume with a driver or options. The node checks unused volumes itself."""
    if find_cluster_volume(snapshot, name) is not None:
        return
    uses = [(revision, 0) for revision in snapshot.found_by(Revision, "volume", name)]
    uses += [(rev, task.slot) for task in snapshot.tasks_of_node(node_id) if (rev := snapshot.revision_of(task))]
    for revision, slot in uses:
        service = snapshot.service(revision.service_id)
        if service is None or service.spec_version != revision.spec_version:
            continue
        for mount in filter(is_named_volume, mounts_of(revision.task_template)):
            is_custom = mount.volume is not None and (mount.volume.options or mount.volume.driver not in ("", LOCAL))
            if is_custom and expand_placeholders(mount.source, slot_values(service.spec.name, slot)) == name:
                raise FailedPrecondition(
                    f"volume {name} is not a plain `local` volume: service {service.spec.name} mounts it with a driver "
                    "or options",
                    remedy="Back it up or move it with the tools of its storage.",
                )


def check_destination(
    snapshot: Snapshot, volumes: Sequence[ManagedVolume], node_id: str, *, with_tasks: bool = True
) -> None:
    """Raise unless another node can take these volumes and, if `with_tasks`, run the services that use them."""
    names, node = [volume.name for volume in volumes], snapshot.node(node_id)
    if reason := refusal_of_destination(snapshot, names, volumes[0].node_id, node_id, with_tasks=with_tasks):
        raise FailedPrecondition(
            f"volume {names[0]} cannot go to that node: {reason}",
            remedy="Choose another node, or fix the cause. `pyswarm node ls` lists the nodes.",
        )
    assert node is not None, "an unknown node is refused"
    for name in names:
        check_idle(snapshot, name, node_id)
        if volumes[0].cluster is None and find_record(snapshot, name, node_id) is not None:
            reference = node_reference(snapshot, node_id)
            raise FailedPrecondition(
                f"node {node_name(node)} has another volume {name}, with its own backups or copies",
                remedy=f"Choose another node, or run `pyswarm volume forget {name} --node {reference}` first.",
            )
