"""An exec session: stream a process's input, output and exit status.

The session lasts as long as the process, not as long as its client. After the client disconnects, output is still read
and discarded, so a full or broken pipe neither blocks nor kills the process. But no process is left waiting for input
that can never come: see `_hang_up`.
"""

import asyncio
import signal
import termios
from collections.abc import AsyncIterator
from contextlib import suppress

from pyswarm.agent_runtime.container.exec.launcher import ExecProcess
from pyswarm.agent_runtime.container.exec.streams import ExecStreams
from pyswarm.agent_runtime.container.record import LOST_EXIT_CODE, parse_signal
from pyswarm.agent_runtime.kernel import terminals
from pyswarm.agent_runtime.kernel.process import exit_code, send_signal, signal_group
from pyswarm.common.concurrency.retry import poll
from pyswarm.common.concurrency.timeouts import wait_shielded
from pyswarm.proto.v1 import runtime_pb2 as pb

_MAX_QUEUED_CHUNKS = 16
"""How many chunks of output are queued for the client before the process is blocked."""

_TERMINAL_POLL_SECONDS = 1.0
"""The kernel has no event for a program that begins to wait for input."""


class ExecSession:
    """Takes ownership of `streams`; `tasks` must outlive the session. The process is killed after `timeout_seconds`."""

    def __init__(
        self,
        process: ExecProcess,
        streams: ExecStreams,
        tasks: asyncio.TaskGroup,
        *,
        timeout_seconds: float | None = None,
        hangs_up: bool = False,
    ) -> None:
        self._hangs_up_at_once = hangs_up
        self._process = process
        self._timeout_seconds = timeout_seconds
        self._timed_out = False
        self._streams = streams
        self._output: asyncio.Queue[pb.ExecOutput] = asyncio.Queue(_MAX_QUEUED_CHUNKS)
        self._has_client = True
        self._has_received_input = False
        self._input_lost = asyncio.Event()
        self.task = tasks.create_task(self._run())

    async def _run(self) -> None:
        try:
            async with asyncio.TaskGroup() as pumps:
                for name in self._streams.outputs:
                    pumps.create_task(self._pump(name))
                hang_up = pumps.create_task(self._hang_up())
                status = await self._wait_for_exit()
                hang_up.cancel()
                self._streams.process_ended()
            code = LOST_EXIT_CODE if status is None else exit_code(status)
            error = "its exit status was lost: the container monitor (spawner) died" if status is None else ""
            end = pb.ExecEnd(exit_code=code, error=error, timed_out=self._timed_out)
            await self._send(pb.ExecOutput(end=end))
        finally:
            self._streams.close()

    async def _wait_for_exit(self) -> int | None:
        try:
            async with asyncio.timeout(self._timeout_seconds):
                return await wait_shielded(self._process.ended)
        except TimeoutError:
            self._timed_out = True
            send_signal(self._process.process, signal.SIGKILL)
        return await self._process.ended

    async def _hang_up(self) -> None:
        """End the wait for input that the client has left open."""
        await self._input_lost.wait()
        if self._streams.stdin is None:
            return
        if self._streams.is_tty and not self._hangs_up_at_once:
            # A command that is at work, such as a migration, may finish first.
            await asyncio.sleep(_TERMINAL_POLL_SECONDS)
            with suppress(OSError, termios.error):  # the terminal is unusable, so nothing waits for it
                await poll(self._awaits_input, interval_seconds=_TERMINAL_POLL_SECONDS)
        if self._streams.is_tty or self._has_received_input:
            # Not EOF, at which a program would take half an SQL dump for a whole one.
            signal_group(self._process.process, signal.SIGHUP)
        else:
            self._streams.close_stdin()

    def _awaits_input(self) -> bool:
        return terminals.awaits_input(self._streams.outputs["stdout"])

    async def _pump(self, name: str) -> None:
        while data := await self._streams.read(name):
            await self._send(pb.ExecOutput(stdout=data) if name == "stdout" else pb.ExecOutput(stderr=data))

    async def _send(self, output: pb.ExecOutput) -> None:
        if self._has_client:
            await self._output.put(output)

    async def outputs(self) -> AsyncIterator[pb.ExecOutput]:
        """Yield the process's output, and finally its exit status."""
        while True:
            output = await self._output.get()
            yield output
            if output.WhichOneof("kind") == "end":
                return

    def abandon(self) -> None:
        """The client has disconnected: let the process run on, and discard its output."""
        self._has_client = False
        self._input_lost.set()
        while not self._output.empty():
            self._output.get_nowait()  # unblocks a pump that waits for space in the queue

    async def feed(self, inputs: AsyncIterator[pb.ExecInput]) -> None:
        """Forward the client's input to the process, until the client's stream ends."""
        async for message in inputs:
            kind = message.WhichOneof("kind")
            if kind == "data":
                self._has_received_input = True
                await self._streams.write(message.data)
            elif kind == "hang_up" and self._streams.is_tty:
                awaits_answer, self._hangs_up_at_once = self._hangs_up_at_once, False
                self._input_lost.set()
                if awaits_answer:
                    await self._send(pb.ExecOutput(detached=True))
            elif kind == "close" and not self._streams.is_tty:
                self._streams.close_stdin()
            elif kind == "resize":
                self._streams.resize(message.resize.rows, message.resize.columns)
            elif kind == "signal":
                send_signal(self._process.process, parse_signal(message.signal))
