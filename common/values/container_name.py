"""Derive a container's display name and its task in the same way in every component (pure)."""

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyswarm.proto.v1.runtime_pb2 import ContainerConfig

TASK_LABEL: Final = "pyswarm.task"
TASK_NAME_LABEL: Final = "pyswarm.task.name"
CONTAINER_LABEL: Final = "pyswarm.task.container"
"""The container's name within its task. Set on every container of a task that has companions."""
COMPOSE_NAME_LABEL: Final = "pyswarm.task.compose-name"
"""The name that Compose would give the container. The tasks that follow each other in a slot all have it."""
EXPOSE_LABEL: Final = "com.pyswarm.compose.expose"
"""The container's exposed ports and port ranges, separated by commas."""
EXPOSED_PORTS: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")
"""Matches one of them."""


def container_name(container_id: str, config: "ContainerConfig") -> str:
    """Return the container's name, its task's name, or its id. A companion is named `SERVICE.SLOT.TASKID-NAME`."""
    name = config.name or config.labels.get(TASK_NAME_LABEL) or container_id
    return name if task_id_of(container_id, config) == container_id else f"{name}-{config.labels[CONTAINER_LABEL]}"


def shown_name(container_id: str, config: "ContainerConfig") -> str:
    """Return the name in lists of containers and in events. Log drivers keep `container_name`, which is unique."""
    return config.name or config.labels.get(COMPOSE_NAME_LABEL) or container_name(container_id, config)


def is_standalone_config(config: "ContainerConfig") -> bool:
    """Whether the worker's `Local` service manages the container. The only other restartable ones are sidecars."""
    return config.restartable and TASK_LABEL not in config.labels


def is_attached_job_config(config: "ContainerConfig") -> bool:
    """Whether the container runs the command of a `compose run` whose client receives its output."""
    return config.stdin_once and TASK_LABEL in config.labels


def task_id_of(container_id: str, config: "ContainerConfig") -> str:
    """Return the task's id for an init container or sidecar. Any other container's own id is returned."""
    return config.labels.get(TASK_LABEL, container_id) if CONTAINER_LABEL in config.labels else container_id
