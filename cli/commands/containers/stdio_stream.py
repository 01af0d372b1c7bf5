"""Stream to and from a process in a container: input, output, terminal resizes, signals and detach keys."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from pyswarm.cli.client.tasks.terminal import caught_signals, resizes, standard_input
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.common.printable import escape_message
from pyswarm.common.values.detach_keys import DetachKeys
from pyswarm.proto.errors import InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

_QUEUE_SIZE = 16
_DETACH_SECONDS = 2.0
"""How long to wait for a node to confirm that the detach keys were typed."""

Call = Callable[[AsyncIterator[pb.ExecInput]], AsyncIterator[pb.ExecOutput]]
Send = Callable[[pb.ExecInput], Awaitable[None]]


class _Detached(Exception):
    """The detach keys were typed."""


def check_attachable(*, is_terminal: bool, reads_input: bool) -> None:
    if is_terminal and reads_input and not sys.stdin.isatty():
        raise InvalidArgument(
            "cannot attach stdin to a TTY-enabled container because stdin is not a terminal", remedy="Use --no-stdin."
        )


async def stream_stdio(
    call: Call,
    first: pb.ExecInput,
    *,
    reads_input: bool,
    sends_size: bool,
    keys: DetachKeys | None,
    signals: Sequence[int] = (),
) -> int:
    """Make a call to the runtime that begins with `first`, and connect it as `connect_stdio` does."""
    inputs: asyncio.Queue[pb.ExecInput] = asyncio.Queue(_QUEUE_SIZE)
    await inputs.put(first)

    async def requests() -> AsyncIterator[pb.ExecInput]:
        while True:
            yield await inputs.get()

    return await connect_stdio(
        inputs.put, call(requests()), reads_input=reads_input, sends_size=sends_size, keys=keys, signals=signals
    )


async def connect_stdio(
    send: Send,
    outputs: AsyncIterator[pb.ExecOutput],
    *,
    reads_input: bool,
    sends_size: bool,
    keys: DetachKeys | None,
    signals: Sequence[int] = (),
    announces_detach: bool = False,
) -> int:
    """Forward standard input and `signals`, and print the output. Return the exit code, or 0 after detaching.

    `announces_detach` is for an exec with `hangs_up`, whose node would take detaching for a lost connection.
    """
    is_detaching = False

    async def send_input() -> None:
        nonlocal is_detaching
        is_detaching = await _send_input(send, keys)
        if is_detaching and announces_detach:
            await send(pb.ExecInput(hang_up=True))
            await asyncio.sleep(_DETACH_SECONDS)  # the answer ends the output, and so cancels this
        if is_detaching:
            raise _Detached

    # Raised only after the task group has ended, which would wrap it in an ExceptionGroup.
    code, failure = 0, None
    try:
        async with asyncio.TaskGroup() as tasks:
            senders = [tasks.create_task(send_input())] if reads_input else []
            senders += [tasks.create_task(_send_sizes(send))] if sends_size else []
            senders += [tasks.create_task(_send_signals(send, signals))] if signals else []
            try:
                code = await _print_output(outputs)
            except SwarmError as error:
                failure = error
            for sender in senders:
                sender.cancel()
    except* _Detached:
        code = 0
    if failure is not None:
        raise failure
    return 0 if is_detaching else code


async def _print_output(outputs: AsyncIterator[pb.ExecOutput]) -> int:
    """Print the process's output and return its exit code."""
    is_running = False
    async for output in outputs:
        is_running = True
        kind = output.WhichOneof("kind")
        if kind == "detached":
            break
        if kind == "end":
            if output.end.error:
                echo_stderr(f"Error: {escape_message(output.end.error)}")
            return output.end.exit_code
        if kind in ("stdout", "stderr"):
            out = sys.stdout.buffer if kind == "stdout" else sys.stderr.buffer
            out.write(output.stdout or output.stderr)
            out.flush()
    if not is_running:
        raise Unavailable("the runtime closed the stream without a response", remedy="Try again.")
    return 0


async def _send_input(send: Send, keys: DetachKeys | None) -> bool:
    """Return whether the detach keys have ended the input."""
    async for chunk in standard_input():
        data, is_detaching = keys.feed(chunk) if keys else (chunk, False)
        if data:
            await send(pb.ExecInput(data=data))
        if is_detaching:
            return True
    await send(pb.ExecInput(close=True))
    return False


async def _send_sizes(send: Send) -> None:
    async for rows, columns in resizes():
        await send(pb.ExecInput(resize=pb.TerminalSize(rows=rows, columns=columns)))


async def _send_signals(send: Send, signals: Sequence[int]) -> None:
    async for number in caught_signals(signals):
        await send(pb.ExecInput(signal=str(number)))
