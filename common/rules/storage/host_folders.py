"""Which host paths of a Compose project are protected as its data, and what `up` has found there (pure).

docs/contributing/decisions/host-folders.md describes how the client, the managers and the agents work together.
"""

import posixpath
from typing import Final

from pyswarm.common.rules.state_reasons import task_reason
from pyswarm.common.rules.storage.host_data import may_hold_data
from pyswarm.common.specs.storage.volume_options import is_bind_volume
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import Mount, ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType, TaskState

FOLDER_LABEL: Final = "com.pyswarm.compose.folder:"
"""With a path, a service's label for what `up` has found there: `TO_CREATE`, or `empty:NODE_ID` or `filled:NODE_ID`."""

TO_CREATE: Final = "create"

DOCKER_SOCKETS: Final = ("/var/run/docker.sock", "/run/docker.sock")
DOCKER_ROOT: Final = "/var/lib/docker"
DOCKER_ROOT_NOTE: Final = (
    "that mount has only the folder `volumes`, with pyswarm's volumes. "
    "A program that reads Docker's containers or images there finds none."
)


def project_stack(spec: ServiceSpec) -> str:
    """Return the stack of a service that `up` has deployed, and "" for any other service."""
    return spec.labels.get(STACK_LABEL, "") if PROJECT_LABEL in spec.labels else ""


def protected_folders(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the host paths without whose content a task must not start. Global services have none."""
    return () if not project_stack(spec) or spec.mode.is_per_node else data_folders(spec.task_template)


def data_folders(task: TaskSpec) -> tuple[str, ...]:
    """Return the mounted host paths that may hold data, also the read-only ones."""
    return tuple(sorted({path for mount in mounts_of(task) if (path := host_path(mount)) and may_hold_data(path)}))


def host_path(mount: Mount) -> str:
    """Return the normalized Linux path that a mount binds, or "" if there is none or it differs between tasks."""
    options = mount.volume.options if mount.volume is not None else {}
    path = (
        mount.source if mount.type is MountType.BIND else options.get("device", "") if is_bind_volume(options) else ""
    )
    return posixpath.normpath(f"/{path.lstrip('/')}") if path.startswith("/") and not has_placeholder(path) else ""


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


def is_docker_volume_path(path: str) -> bool:
    """Whether a node that lacks this normalized path mounts its own volumes instead."""
    return path == DOCKER_ROOT or is_within(path, f"{DOCKER_ROOT}/volumes")


def awaited_folder(task: Task) -> str:
    """Return the host folder that a task's node lacks or has empty, or ""."""
    if task.state is not TaskState.READY or not task.is_live:
        return ""
    reason = task_reason(task.status)
    return reason.args["path"] if reason.code == ReasonCode.HOST_FOLDER else ""


def lacked_folder(task: Task) -> str:
    """Return the host folder because of which a task was withdrawn from its node, or ""."""
    reason = task.stop_reason
    return reason.args["path"] if reason is not None and reason.code == ReasonCode.HOST_FOLDER else ""


def has_created_folder(task: Task) -> bool:
    """Whether the task uses a folder that `up` has created, and so is tied to its node."""
    return any(folder.is_created for folder in task.status.folders)
