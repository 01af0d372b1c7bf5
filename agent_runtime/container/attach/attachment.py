"""Attach to a running container: stream its output from now on, write to its stdin, resize its terminal.

Output is read from the container's log or, if the log driver stores nothing locally, from an in-memory copy, so the
container never waits for attached clients. Several clients may attach at once; their input is interleaved in order of
arrival, as in Docker.
"""

import os
from collections.abc import AsyncIterator, Awaitable, Callable

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.events import Events
from pyswarm.agent_runtime.container.exec.streams import write_all
from pyswarm.agent_runtime.container.lifecycle import Request, action_for
from pyswarm.proto.v1 import runtime_pb2 as pb


class Attachment:
    """One attached client. `kill` sends a signal to a container by its ID."""

    def __init__(
        self, entry: Entry, config: pb.AttachConfig, kill: Callable[[str, str], Awaitable[object]], events: Events
    ) -> None:
        """Raises FailedPrecondition if the container is not running."""
        if not (config.from_start and entry.ended.is_set()):
            action_for(entry.record, Request.ATTACH)
        self._entry = entry
        self._kill = kill
        self._listener = entry.listen(from_start=config.from_start)
        self._stdin = entry.open_stdin() if config.stdin else None
        self._resize(config.size)
        self._events = events
        events.emit("attach", entry.record)

    async def outputs(self) -> AsyncIterator[pb.ExecOutput]:
        """Yield the container's PID, then its output, then its exit status."""
        entry = self._entry
        yield pb.ExecOutput(pid=entry.record.process.pid if entry.record.process is not None else 0)
        while (chunk := await self._listener.next()) is not None:
            name, data = chunk
            yield pb.ExecOutput(stdout=data) if name == "stdout" else pb.ExecOutput(stderr=data)
        await entry.ended.wait()
        if (outcome := entry.record.outcome) is not None:
            yield pb.ExecOutput(end=pb.ExecEnd(exit_code=outcome.exit_code, error=outcome.error))

    async def feed(self, inputs: AsyncIterator[pb.ExecInput]) -> None:
        """Forward the client's input to the container. Stdin is never closed, since other clients may attach later."""
        async for message in inputs:
            kind = message.WhichOneof("kind")
            if kind == "data" and self._stdin is not None:
                await write_all(self._stdin, message.data)
            elif kind == "resize":
                self._resize(message.resize)
            elif kind == "signal":
                await self._kill(self._entry.record.id, message.signal)

    def _resize(self, size: pb.TerminalSize) -> None:
        if self._entry.terminal is not None and size.rows and size.columns:
            self._entry.terminal.resize(size.rows, size.columns)

    def close(self) -> None:
        self._listener.close()
        self._events.emit("detach", self._entry.record)
        if self._stdin is not None:
            os.close(self._stdin)
            self._stdin = None
