"""Attach to a restartable container: to its current run, or else to its next one."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.events import Events
from pyswarm.agent_runtime.container.exec.streams import write_all
from pyswarm.agent_runtime.container.lifecycle import Request, action_for
from pyswarm.proto.v1 import runtime_pb2 as pb


class RestartableAttachment:
    """One attached client. `kill` sends a signal to a container by its ID."""

    def __init__(
        self, entry: Entry, config: pb.AttachConfig, kill: Callable[[str, str], Awaitable[object]], events: Events
    ) -> None:
        """Raises FailedPrecondition when the container is paused."""
        action_for(entry.record, Request.ATTACH)
        self._entry = entry
        self._kill = kill
        self._clients = entry.attached_clients
        self._subscription = self._clients.subscribe()
        self._has_stdin = config.stdin
        self._keeps_stdin = config.keeps_stdin
        self._stdin: int | None = None
        self._resize(config.size)
        self._attached_at = events.emit("attach", entry.record)

    async def outputs(self) -> AsyncIterator[pb.ExecOutput]:
        """Yield the attach confirmation, the PID once started, its output, and its exit status or start error."""
        clients = self._clients
        yield pb.ExecOutput(attached=self._attached_at)
        await clients.start_attempted.wait()
        if clients.pid:
            yield pb.ExecOutput(pid=clients.pid)
        while (chunk := await self._subscription.next()) is not None:
            name, data = chunk
            yield pb.ExecOutput(stdout=data) if name == "stdout" else pb.ExecOutput(stderr=data)
        if (outcome := clients.outcome) is not None:
            yield pb.ExecOutput(end=pb.ExecEnd(exit_code=outcome.exit_code, error=outcome.error))

    async def feed(self, inputs: AsyncIterator[pb.ExecInput]) -> None:
        """Forward the client's input to the container. Input that arrives before the start waits for it."""
        async for message in inputs:
            kind = message.WhichOneof("kind")
            if kind == "resize":
                self._resize(message.resize)
            elif kind == "close":
                self._end_input()
            else:
                await self._clients.start_attempted.wait()
                if self._clients.has_ended:
                    return
                if kind == "data" and (stdin := self._input()) is not None:
                    await write_all(stdin, message.data)
                elif kind == "signal":
                    await self._kill(self._entry.record.id, message.signal)
        if not self._keeps_stdin:
            self._end_input()

    def _input(self) -> int | None:
        if not self._has_stdin:
            return None
        if self._entry.record.closes_stdin:
            return self._clients.stdin
        if self._stdin is None:
            self._stdin = self._entry.open_stdin()
        return self._stdin

    def _end_input(self) -> None:
        if self._has_stdin and self._entry.record.closes_stdin:
            self._clients.end_input()

    def _resize(self, size: pb.TerminalSize) -> None:
        if size.rows and size.columns and not self._clients.has_ended:
            self._clients.size = size
            self._entry.apply_terminal_size()

    def close(self) -> None:
        self._clients.unsubscribe(self._subscription)
        if not self._keeps_stdin:
            self._end_input()
        if self._stdin is not None:
            os.close(self._stdin)
            self._stdin = None
