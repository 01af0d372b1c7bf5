"""`pyswarm container attach`: connect the local standard streams to a running container."""

import signal
import sys
from collections.abc import Sequence
from contextlib import nullcontext

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.client.tasks.terminal import raw_terminal, terminal_size
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
from pyswarm.cli.commands.containers.stdio_stream import check_attachable, stream_stdio
from pyswarm.cli.library.containers.pending import find_when_started
from pyswarm.cli.settings import Settings
from pyswarm.common.values.detach_keys import DEFAULT_KEYS, DetachKeys, parse_keys
from pyswarm.proto.v1 import runtime_pb2 as pb

PROXIED_SIGNALS: tuple[signal.Signals, ...] = ()
"""Signals that are forwarded to the container while attached."""
if sys.platform != "win32":
    PROXIED_SIGNALS = (
        signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2,
        signal.SIGCONT, signal.SIGTSTP,
    )  # fmt: skip


detach_keys_option = click.option(
    "--detach-keys",
    default=DEFAULT_KEYS,
    metavar="KEYS",
    help=f"Key sequence for detaching from the container (default {DEFAULT_KEYS})",
)

attach_options = all_of(
    detach_keys_option,
    click.option("--no-stdin", is_flag=True, help="Do not attach STDIN"),
    click.option(
        "--sig-proxy",
        type=bool,
        is_flag=False,
        flag_value=True,
        default=True,
        help="Proxy received signals to the process (default true)",
    ),
)
"""Shared with `service attach`."""


@click.command(
    cls=Command,
    help=(
        "Attach standard input, output and error to a running container. Exits with the container's status, or with "
        "0 after the detach keys."
    ),
)
@attach_options
@click.argument("name", metavar="CONTAINER")
@pass_settings
def attach(settings: Settings, detach_keys: str, no_stdin: bool, sig_proxy: bool, name: str) -> int:
    keys, signals = DetachKeys(parse_keys(detach_keys)), PROXIED_SIGNALS if sig_proxy else ()

    def local() -> int:
        return _attach(settings, name, reads_input=not no_stdin, keys=keys, signals=signals)

    def remote(target: str) -> int:
        from pyswarm.cli.commands.containers.task_streams import attach_to_task

        return attach_to_task(settings, target, reads_input=not no_stdin, keys=keys, signals=signals)

    return on_container_or_task(settings, name, local=local, remote=remote)


def _attach(settings: Settings, name: str, *, reads_input: bool, keys: DetachKeys, signals: Sequence[int]) -> int:
    container_id, is_terminal, was_pending = run(_find_container(settings, name))
    check_attachable(is_terminal=is_terminal, reads_input=reads_input)
    rows, columns = terminal_size() if is_terminal and sys.stdout.isatty() else (0, 0)
    size = pb.TerminalSize(rows=rows, columns=columns)
    config = pb.AttachConfig(container=container_id, stdin=reads_input, size=size, from_start=was_pending)

    async def stream() -> int:
        async with connect_containers(settings) as client:
            return await stream_stdio(
                client.attach,
                pb.ExecInput(attach=config),
                reads_input=reads_input,
                sends_size=bool(rows),
                keys=keys if is_terminal else None,
                signals=() if is_terminal else signals,
            )

    with raw_terminal() if is_terminal and reads_input else nullcontext():
        return run(stream())


async def _find_container(settings: Settings, name: str) -> tuple[str, bool, bool]:
    """Return the container's id, whether it has a TTY, and whether we had to wait for it to start."""
    async with connect_containers(settings) as client:
        container = await find_when_started(settings, client, name)
        return container.id, await client.has_terminal(container.id), container.was_pending
