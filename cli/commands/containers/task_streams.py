"""Connect this command's standard streams to a process in a task on any node."""

import sys
from collections.abc import Coroutine, Sequence
from contextlib import nullcontext
from typing import Any, Final, TypeVar

from pyswarm.cli.client.relay import StreamBroken, connect_relay, describe_task, execute_with_hang_up, is_service_target
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.terminal import raw_terminal, require_raw_mode, terminal_size
from pyswarm.cli.commands.containers.stdio_stream import check_attachable, connect_stdio
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.failure import error_text
from pyswarm.cli.settings import Settings
from pyswarm.common.printable import escape_line
from pyswarm.common.values.detach_keys import DetachKeys
from pyswarm.proto.v1 import runtime_pb2 as pb

T = TypeVar("T")

EXIT_BROKEN_STREAM: Final = 125
"""Docker's status for a failure that is not the command's own."""


def run_stream(command: Coroutine[Any, Any, T]) -> T | int:
    """Like `run`, but return EXIT_BROKEN_STREAM if the stream breaks."""
    try:
        return run(command)
    except StreamBroken as error:
        echo_stderr(error_text(error))
        return EXIT_BROKEN_STREAM


def execute_in_task(
    settings: Settings, target: str, config: pb.ExecConfig, keys: DetachKeys, *, container: str = ""
) -> int:
    """Return the command's exit status."""
    is_interactive = config.tty and config.stdin
    if is_interactive:
        require_raw_mode()

    async def execute() -> int:
        settings.announce_context()
        async with (
            connect_relay(settings, container=container) as relay,
            execute_with_hang_up(relay, target, config) as stream,
        ):
            if is_service_target(target, stream.task):
                echo_stderr(escape_line(f"Using task {describe_task(stream.task)}"))
            with raw_terminal() if is_interactive else nullcontext():
                return await connect_stdio(
                    stream.send,
                    stream.process_outputs(),
                    reads_input=config.stdin,
                    sends_size=is_interactive,
                    keys=keys if config.tty else None,
                    announces_detach=config.hangs_up,
                )

    return run_stream(execute())


def attach_to_task(
    settings: Settings, target: str, *, reads_input: bool, keys: DetachKeys, signals: Sequence[int], container: str = ""
) -> int:
    """Return the container's exit status, or 0 after the detach keys."""

    async def attach() -> int:
        settings.announce_context()
        # Only the response says whether the task has a terminal. Without one, the runtime ignores the size.
        rows, columns = terminal_size() if sys.stdout.isatty() else (0, 0)
        config = pb.AttachConfig(stdin=reads_input, size=pb.TerminalSize(rows=rows, columns=columns))
        async with connect_relay(settings, container=container) as relay, relay.attach(target, config) as stream:
            is_terminal = stream.task.tty
            check_attachable(is_terminal=is_terminal, reads_input=reads_input)
            with raw_terminal() if is_terminal and reads_input else nullcontext():
                return await connect_stdio(
                    stream.send,
                    stream.process_outputs(),
                    reads_input=reads_input,
                    sends_size=is_terminal and bool(rows),
                    keys=keys if is_terminal else None,
                    signals=() if is_terminal else signals,
                )

    return run_stream(attach())
