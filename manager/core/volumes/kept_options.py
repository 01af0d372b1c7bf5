"""Refuse to take a volume's driver or options away, by an update or a rollback (pure).

As in Docker, a mount without options gets the node's volume of that name, whatever storage that stands for. So options
cannot be removed. Those that are changed are applied by the node.
"""

from typing import Final

from pyswarm.common.rules.tasks.slot_history import attempts_by_slot
from pyswarm.common.specs.storage.volume_options import LOCAL, is_cluster_mount, is_named_volume
from pyswarm.manager.core.tasks.attempts import version_in_use
from pyswarm.manager.core.volumes.locations import name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service, revision_id
from pyswarm.proto.model.spec import Mount, ServiceSpec, TaskSpec, mounts_of

NEW_NAME_REMEDY: Final = "Give the volume another name. It starts empty, and the old storage keeps its data."


def check_keeps_options(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> None:
    """Raise FailedPrecondition. Options that an unfinished update has added may go, unless a task has mounted them."""
    removed = _with_options(service.spec.task_template) & without_options(spec.task_template)
    if removed and service.previous_spec is not None and service.fallback_version:
        removed -= without_options(service.previous_spec.task_template) - _mounted_with_options(snapshot, service)
    if removed:
        raise FailedPrecondition(
            f"service {spec.name}: the driver or driver_opts of volume {name_list(removed)} cannot be removed: "
            "the nodes would go on mounting the old storage under that name",
            remedy=f"{NEW_NAME_REMEDY} To copy the data, mount both volumes once. To stay there, keep the options.",
        )


def without_options(task: TaskSpec) -> set[str]:
    """One mount with options is enough, also if the task has others of that volume."""
    mounts = list(filter(is_named_volume, mounts_of(task)))
    return {mount.source for mount in mounts} - {mount.source for mount in mounts if has_options(mount)}


def has_options(mount: Mount) -> bool:
    return mount.volume is not None and (mount.volume.driver not in ("", LOCAL) or bool(mount.volume.options))


def _with_options(task: TaskSpec) -> set[str]:
    mounts = filter(is_named_volume, mounts_of(task))
    return {mount.source for mount in mounts if has_options(mount) and not is_cluster_mount(mount)}


def _mounted_with_options(snapshot: Snapshot, service: Service) -> set[str]:
    versions = set(map(version_in_use, attempts_by_slot(service, snapshot.tasks_of_service(service.id))))
    revisions = filter(None, (snapshot.revision(revision_id(service.id, version)) for version in versions))
    return {name for revision in revisions for name in _with_options(revision.task_template)}
