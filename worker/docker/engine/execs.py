"""Run a program in a container through the Engine, for health checks and pre-stop hooks.

The Engine cannot kill an exec. One that times out keeps running, and the same command is not started again in that
container until it has ended, so that hanging probes do not pile up.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.errors import FailedPrecondition, NotFound, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.containers import InspectedContainer
from pyswarm.worker.docker.engine.errors import ENGINE_LOG_REMEDY
from pyswarm.worker.docker.engine.streams import Demultiplexer
from pyswarm.worker.runtime.port import OUTPUT_BYTES, ExecResult

POLL_SECONDS: Final = 0.05
STALL_SECONDS = 2.0
"""If Docker Engine takes longer than this to describe a timed-out exec, the timeout is blamed on it."""
TIMED_OUT_EXIT_CODE: Final = 137
"""The exit code that pyswarm's own runtime reports, since it kills the program."""


class EngineExecs:
    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._hanging: dict[str, dict[tuple[str, ...], str]] = {}
        """The ids of execs that timed out, by container id and command."""

    def forget(self, container_id: str) -> None:
        self._hanging.pop(container_id, None)

    async def execute(self, target: InspectedContainer, args: Sequence[str], *, timeout_seconds: float) -> ExecResult:
        """Raises Unavailable, rather than reporting a timeout, if the Engine itself caused the delay."""
        container_id, command = target.container.id, tuple(args)
        if target.container.state != pb.CONTAINER_RUNNING:
            raise FailedPrecondition(f"container {container_id} is not running", remedy="Start or unpause it first.")
        if await self._still_hangs(container_id, command):
            return ExecResult(TIMED_OUT_EXIT_CODE, b"its previous run has not ended", timed_out=True)
        action = f"run a program in container {container_id}"
        request = {"Cmd": command, "AttachStdout": True, "AttachStderr": True}
        response = await self._client.call("POST", f"{target.path}/exec", action=action, body=request)
        exec_id = JsonObject(response).text("Id")
        output = bytearray()
        try:
            async with asyncio.timeout(timeout_seconds):
                await self._start(exec_id, output, action)
                # The output may end before the Engine has recorded the exit.
                while _is_pending(state := await self._inspect(exec_id)):  # noqa: ASYNC110 - the API cannot wait
                    await asyncio.sleep(POLL_SECONDS)
        except TimeoutError:
            self._hanging.setdefault(container_id, {})[command] = exec_id
            if _is_pending(state := await self._inspect_after_timeout(exec_id, action)):
                return ExecResult(TIMED_OUT_EXIT_CODE, bytes(output), timed_out=True)
        return ExecResult(state.integer("ExitCode"), bytes(output))

    async def _still_hangs(self, container_id: str, command: tuple[str, ...]) -> bool:
        hanging = self._hanging.get(container_id, {})
        if command not in hanging:
            return False
        try:
            state = await self._inspect(hanging[command])
        except NotFound:
            state = JsonObject({})  # the Engine forgets execs when they have ended, and when it restarts
        if not state.flag("Running"):
            hanging.pop(command, None)
            return False
        if not state.integer("Pid"):
            raise _stalled(f"start an earlier program in container {container_id}")
        return True

    async def _start(self, exec_id: str, output: bytearray, action: str) -> None:
        """Read the output to its end, so that the program never blocks, and keep its beginning."""
        frames = Demultiplexer()
        request = {"Detach": False, "Tty": False}
        async with self._client.stream("POST", f"/exec/{exec_id}/start", action=action, body=request) as content:
            while chunk := await content.readany():
                if len(output) < OUTPUT_BYTES:
                    output += b"".join(data for _, data in frames.feed(chunk))[: OUTPUT_BYTES - len(output)]

    async def _inspect_after_timeout(self, exec_id: str, action: str) -> JsonObject:
        try:
            async with asyncio.timeout(STALL_SECONDS):
                state = await self._inspect(exec_id)
        except TimeoutError as error:
            raise _stalled(action) from error
        if _is_pending(state) and not state.integer("Pid"):
            raise _stalled(action)
        return state

    async def _inspect(self, exec_id: str) -> JsonObject:
        return await self._client.get(f"/exec/{exec_id}/json", action="report the result of a program")


def _is_pending(state: JsonObject) -> bool:
    return state.flag("Running") or "ExitCode" not in state


def _stalled(action: str) -> Unavailable:
    return Unavailable(f"Docker Engine is too slow to {action}", remedy=ENGINE_LOG_REMEDY)
