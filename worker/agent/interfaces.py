"""The interfaces that the agent needs from its node, besides `RuntimePort` and `NetworkPort`.

The implementations differ between a native node and one that uses Docker Engine, so the agent imports none of them.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Any, Protocol, TypeVar

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import ContainerSpec, Mount, TaskSpec
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.image_peers.pull_status import PullStatus

T = TypeVar("T")


class DependencyStore(Protocol):
    """Stores one kind of task dependency that managers send, by id."""

    def take(self, items: Mapping[str, Any], /) -> None: ...
    def keep_only(self, items: Mapping[str, Any], /) -> None: ...
    def forget(self, ids: Iterable[str], /) -> None: ...


class SecretFilesPort(DependencyStore, Protocol):
    """Stores the contents of secrets and configs, and writes them as files. See `worker/secrets/files.py`.

    `values` are the placeholders' values. `container` names an init container or sidecar; "" is the main container.
    """

    async def write(
        self, task_id: str, spec: ContainerSpec, values: Mapping[str, str], /, *, container: str = ""
    ) -> tuple[Mount, ...]:
        """Write a container's files and return their mounts; idempotent. Unavailable causes a retry."""

    def variables(self, task_id: str, spec: ContainerSpec, /, *, container: str = "") -> list[pb.SecretVariable]:
        """Return a container's secret variables."""

    def replace(
        self, task_id: str, spec: ContainerSpec, values: Mapping[str, str], /, *, container: str = ""
    ) -> tuple[str, ...]:
        """Replace a running container's outdated files; return the signals to send to it."""

    async def run_file_operation(self, spec: ContainerSpec, work: Callable[[], T]) -> T:
        """Call `work`, in a thread if it renders templates."""

    def remove(self, task_id: str) -> None:
        """Remove a task's files, if it has any."""

    async def remove_everything(self) -> None:
        """Forget all contents and remove all files, when the node leaves its cluster."""


class TaskVolumesPort(Protocol):
    """See `worker/volumes/task_volumes.py`."""

    async def create(self, task_id: str, task: TaskSpec, /) -> str:
        """Create a task's volumes and return their directory; idempotent."""

    def mark_initialized(self, task_id: str, *, boot: str) -> None:
        """Record that the task's init containers have completed in this boot."""

    def retain(self, task_id: str) -> None:
        """Leave an ended task's volumes to the next task, if they are initialized."""

    def is_retained(self, task_id: str, /) -> bool: ...

    async def take_over(self, task_id: str, *, source_id: str) -> str | None:
        """Give a task the volumes that another has left, and return their boot; None if there are none."""

    async def remove(self, task_id: str) -> None:
        """Remove a task's volumes, if it has any."""

    async def keep_only(self, task_ids: Collection[str]) -> None:
        """Remove the volumes of all other tasks."""


class NoTaskVolumes:
    """The `TaskVolumesPort` of a node that lacks the feature. The scheduler keeps tasks that need it off the node."""

    async def create(self, _task_id: str, _task: TaskSpec, /) -> str:
        raise FailedPrecondition(
            "this node supports neither task volumes nor init containers and sidecars",
            remedy="Constrain the service to nodes that use pyswarm's own runtime.",
        )

    def mark_initialized(self, task_id: str, *, boot: str) -> None:
        """There is nothing to mark."""

    def retain(self, task_id: str) -> None:
        """There is nothing to retain."""

    def is_retained(self, _task_id: str, /) -> bool:
        return False

    async def take_over(self, task_id: str, *, source_id: str) -> str | None:
        """There is nothing to take."""

    async def remove(self, task_id: str) -> None:
        """There is nothing to remove."""

    async def keep_only(self, task_ids: Collection[str]) -> None:
        """There is nothing to remove."""


class ImagePeersPort(Protocol):
    """See `worker/image_peers/distribution.py`."""

    @property
    def assigned(self) -> DependencyStore: ...

    async def ensure_image(self, reference: str, pull: Callable[[], Awaitable[object]], status: PullStatus) -> str:
        """Get an image onto this node, from peers or by `pull`. Return a warning for the user, or ""."""


class RelayPort(Protocol):
    """See `relay/dialer.py`."""

    def invite(self, address: str, stream_id: str) -> None:
        """Schedule a relayed stream to the manager at `address`."""
