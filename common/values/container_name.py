"""The display name of a container, the same in every component (pure)."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyswarm.proto.v1.runtime_pb2 import ContainerConfig

TASK_NAME_LABEL: Final = "pyswarm.task.name"


def container_name(container_id: str, config: "ContainerConfig") -> str:
    """Return its own name, or its task's, or else its id."""
    return config.name or config.labels.get(TASK_NAME_LABEL) or container_id
