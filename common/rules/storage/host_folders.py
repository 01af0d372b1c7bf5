"""Which host paths are protected as a service's data, and what `up` has found there (pure).

docs/contributing/decisions/host-folders.md describes how the client, the managers and the agents work together.
"""

import posixpath
from typing import Final

from pyswarm.common.rules.storage.host_data import host_data_paths, may_hold_data
from pyswarm.common.specs.storage.volume_options import is_bind_volume
from pyswarm.common.template.placeholders import SLOT_PLACEHOLDERS, fields_used, has_placeholder
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, HostFolder, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import Mount, ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType, TaskState

FOLDER_LABEL: Final = "com.pyswarm.compose.folder:"
"""With a path, a service's label for what `up` has found there: `TO_CREATE`, or `empty:NODE_ID` or `filled:NODE_ID`."""

TO_CREATE: Final = "create"

_LASTING_PLACEHOLDERS: Final = SLOT_PLACEHOLDERS | {".Service.Name", ".Node.ID", ".Node.Hostname"}
"""A path with others is not the same for the next task, or the managers cannot expand it."""

DOCKER_SOCKETS: Final = ("/var/run/docker.sock", "/run/docker.sock")
DOCKER_ROOT: Final = "/var/lib/docker"
DOCKER_ROOT_NOTE: Final = (
    "that mount has only the folder `volumes`, with pyswarm's volumes. "
    "A program that reads Docker's containers or images there finds none."
)


def project_stack(spec: ServiceSpec) -> str:
    """Return the stack of a service that `up` has deployed, and "" for any other service."""
    return spec.labels.get(STACK_LABEL, "") if PROJECT_LABEL in spec.labels else ""


def folder_stack(spec: ServiceSpec) -> str:
    """Return the stack whose services share a service's folders. A service outside a stack shares them with none."""
    return spec.labels.get(STACK_LABEL, "")


def protected_folders(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the host paths without whose content a task must not start. Global services have none."""
    return () if spec.mode.is_per_node else data_folders(spec.task_template)


def shared_folders(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the protected folders in which a new replica must find what other tasks have put there.

    Outside a project, several replicas that write a path may mean a folder on each node, as in Swarm. Each of them then
    needs only what it has written itself.
    """
    folders = protected_folders(spec)
    has_replicas = spec.mode.replicated is not None and spec.replicas_max != 1
    if not folders or project_stack(spec) or not has_replicas:
        return folders
    written = host_data_paths(spec.task_template)
    return tuple(path for path in folders if path not in written)


def data_folders(task: TaskSpec) -> tuple[str, ...]:
    """Return the mounted host paths that may hold data, also the read-only ones, with their placeholders."""
    paths = {path for path in map(_bound_path, mounts_of(task)) if path and may_hold_data(path)}
    return tuple(
        sorted(path for path in paths if not has_placeholder(path) or fields_used(path) <= _LASTING_PLACEHOLDERS)
    )


def created_sources(task: TaskSpec) -> list[str]:
    """Return the host paths whose mounts ask for them to be created where they are missing."""
    return [_bound_path(mount) for mount in mounts_of(task) if mount.create_source]


def host_path(mount: Mount) -> str:
    """Return the normalized Linux path that a mount binds, or "" if there is none or it differs between tasks."""
    path = _bound_path(mount)
    return "" if has_placeholder(path) else path


def _bound_path(mount: Mount) -> str:
    if mount.type is MountType.BIND:
        path = mount.source
    elif mount.volume is not None and is_bind_volume(mount.volume.options):
        path = mount.volume.options.get("device", "")
    else:
        return ""
    return posixpath.normpath(f"/{path.lstrip('/')}") if path.startswith("/") else ""


def is_to_create(spec: ServiceSpec, path: str) -> bool:
    """Whether `up` has found the folder on no node, so that the first task's node creates it."""
    return spec.labels.get(FOLDER_LABEL + path) == TO_CREATE


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


def is_docker_volume_path(path: str) -> bool:
    """Whether a node that lacks this normalized path mounts its own volumes instead."""
    return path == DOCKER_ROOT or is_within(path, f"{DOCKER_ROOT}/volumes")


def shortcoming(required: HostFolder, present: HostFolder) -> str:
    """Return what a node's folder is instead of the one that a task needs, such as "empty"; "" if it will do."""
    if present.state and present.state < required.state:
        return present.state.name.lower()
    # A folder on a disk may be the very one that other nodes mount from a file server.
    are_on_disks = required.disk_id and present.disk_id
    return "a separate copy" if are_on_disks and required.disk_id != present.disk_id else ""


def awaited_folder(task: Task) -> str:
    """Return the host folder that a task's node lacks or has empty, or ""."""
    if task.state is not TaskState.READY or not task.is_live:
        return ""
    reason = known_reason(task.status.reason)
    return reason.args["path"] if reason.code == ReasonCode.HOST_FOLDER else ""


def lacked_folder(task: Task) -> str:
    """Return the host folder because of which a task was withdrawn from its node, or ""."""
    reason = task.stop_reason
    return reason.args["path"] if reason is not None and reason.code == ReasonCode.HOST_FOLDER else ""


def has_created_folder(task: Task) -> bool:
    """Whether the task uses a folder that `up` has created, and so is tied to its node."""
    return any(folder.is_created for folder in task.status.folders)
