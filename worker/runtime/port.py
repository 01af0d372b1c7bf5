"""The agent's interface to the runtime. `client.py` implements it over gRPC, and `worker/docker` on Docker Engine.

It uses the messages of `proto/v1/runtime.proto` directly.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.v1 import runtime_pb2 as pb

OUTPUT_BYTES = 4096
"""The same limit as Docker's for a health check's output."""


@dataclass(frozen=True)
class ExecResult:
    """A program's exit status, and the first `OUTPUT_BYTES` of its output."""

    exit_code: int
    output: bytes = b""
    timed_out: bool = False


class RuntimePort(Protocol):
    """Every method raises `SwarmError`s (NotFound, Unavailable, ...), never `grpc.RpcError`."""

    async def version(self) -> pb.RuntimeVersion: ...

    def pull(self, reference: str, login: Login = ANONYMOUS) -> AsyncIterator[pb.PullProgress]:
        """Pull an image; the last message carries it. An empty login selects the node's own."""

    async def images(self) -> list[pb.Image]: ...

    async def create(self, container_id: str, config: pb.ContainerConfig) -> pb.Container: ...

    async def merge_folders(self, container_id: str, *, since: float) -> None:
        """Merge the `merge_image`s of a created container, which its service has had since that time."""

    async def take_files(self, container_id: str) -> bool:
        """Give a created container the files of its `files_from`. Returns False while their container still runs."""

    async def settle_files(self, container_id: str, *, discard: bool) -> None:
        """Set aside or erase what a stopped container has in its writable layer, once."""

    async def adopt_volume(self, request: pb.AdoptVolumeRequest) -> bool:
        """Give a name to an anonymous volume of a task's container. Returns False if the container has none there."""

    async def start(self, container_id: str) -> pb.Container: ...

    async def stop(self, container_id: str, *, grace_seconds: float) -> pb.Container: ...

    async def kill(self, container_id: str, signal: str) -> None:
        """Send the container's first process a signal, by name or number."""

    async def remove(self, container_id: str, *, force: bool = False, discard_files: bool = False) -> None:
        """Without `discard_files`, a replica's files that the container still has are set aside."""

    async def execute(
        self, container_id: str, args: Sequence[str], *, timeout_seconds: float, options: pb.ExecConfig | None = None
    ) -> ExecResult:
        """Run a program in a running container. It is killed after `timeout_seconds`, even if the caller has exited.

        A runtime that cannot kill it reports a timeout, and does not start it again while it is still running.
        `options` has further settings, which only the native runtime supports.

        Raises SwarmError when the container cannot be joined. A missing program is reported as an exit code (126, 127).
        """

    async def report_health(self, container_id: str, health: pb.ContainerHealth) -> pb.Container:
        """Report the result of a container's health check. Raises FailedPrecondition if it is not running."""

    async def written_files(self, task_id: str) -> WrittenFiles:
        """Keep and return what the containers of an ended task have written in their writable image mounts."""

    async def containers(self) -> list[pb.Container]: ...

    def watch(self) -> AsyncIterator[pb.Container]:
        """Yield every container, then each container again whenever it changes."""

    def logs(
        self, container_id: str, *, follow: bool, tail: int, since: float, until: float = 0.0
    ) -> AsyncIterator[pb.LogRecord]:
        """Yield log lines, many per record; `until` 0 means no end. Raises FailedPrecondition if no log is stored."""
