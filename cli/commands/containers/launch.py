"""Create standalone containers from the flags that run.py declares, attach to them, and start them."""

import os
import sys
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

import click

from pyswarm.cli.client.local.standalone import StandaloneClient, connect_standalone
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.client.tasks.terminal import raw_terminal, terminal_size
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.attach import PROXIED_SIGNALS, detach_keys_option
from pyswarm.cli.commands.containers.stdio_stream import stream_stdio
from pyswarm.cli.commands.shared import collect_failures, echo_each_failure, echo_stderr, echo_warnings
from pyswarm.cli.failure import explain
from pyswarm.cli.flags.run.spec import STREAMS, Caller, attached_streams, new_container
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.containers.standalone import (
    create_standalone,
    id_to_start,
    start_standalone,
    wait_for_lab_ports,
)
from pyswarm.cli.progress.pull import PullLines
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.failed_start import failed_start_status, in_docker_wording
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

Flags = Mapping[str, Any]


def create_and_start(settings: Settings, /, image: str, command: Sequence[str], **flags: Any) -> int:
    with _docker_exit_status():
        keys, streams = parse_keys(flags["detach_keys"]), attached_streams(flags)
        spec = _spec_of(flags, image, command)
        _check_terminal(spec.container_spec.tty, streams)
        container_id = run(_create(settings, spec, flags))
        if streams.isdisjoint(STREAMS[1:]):
            click.echo(container_id)
        if not streams:
            run(start_standalone(settings, container_id))
            return 0
        return _start_attached(settings, container_id, streams, keys=keys, sig_proxy=flags["sig_proxy"])


def create_container(settings: Settings, /, image: str, command: Sequence[str], **flags: Any) -> None:
    click.echo(run(_create(settings, _spec_of(flags, image, command), flags)))


@click.command(cls=Command, help="Start one or more created or stopped containers. They keep their files and logs.")
@click.option(
    "-a", "--attach", is_flag=True, help="Attach STDOUT/STDERR, forward signals, and exit with the container's status"
)
@click.option("-i", "--interactive", is_flag=True, help="Like --attach, and also attach the container's STDIN")
@detach_keys_option
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def start(settings: Settings, attach: bool, interactive: bool, detach_keys: str, names: Sequence[str]) -> int:
    if not (attach or interactive):

        async def start_and_echo(name: str) -> None:
            await start_standalone(settings, await id_to_start(settings, name))
            click.echo(name)

        echo_each_failure(run(collect_failures(names, start_and_echo)))
        return 0
    if len(names) > 1:
        raise InvalidArgument(
            "you cannot start and attach multiple containers at once", remedy="Specify only one container."
        )
    streams = STREAMS if interactive else STREAMS[1:]
    container_id = run(id_to_start(settings, names[0]))
    return _start_attached(settings, container_id, streams, keys=parse_keys(detach_keys), sig_proxy=True)


def _spec_of(flags: Flags, image: str, command: Sequence[str]) -> StandaloneSpec:
    size = terminal_size() if flags["tty"] and sys.stdout.isatty() else ()
    spec, warnings = new_container(flags, image, command, Caller(os.environ, os.getcwd(), read_text, size))
    echo_warnings(warnings)
    return spec


@contextmanager
def _docker_exit_status() -> Iterator[None]:
    """Exit with Docker's statuses, by which scripts distinguish a container that could not run from one that failed."""
    try:
        yield
    except (SwarmError, OSError) as error:
        text = explain(error)[0]
        echo_stderr(in_docker_wording(text) if isinstance(error, FailedPrecondition) else text)
        raise click.exceptions.Exit(failed_start_status(error)) from error


async def _create(settings: Settings, spec: StandaloneSpec, flags: Flags) -> str:
    lines = PullLines()

    def on_pull(progress: pb.PullProgress) -> None:
        for line in lines.lines_for(progress.layer, progress.status, progress.current_bytes, progress.total_bytes):
            if not flags["quiet"] and not progress.HasField("image"):
                echo_stderr(line)

    return await create_standalone(
        settings,
        spec,
        pull_policy=flags["pull"] or "missing",
        platform=flags["platform"] or "",
        id_file=flags["cidfile"],
        on_pull=on_pull,
        quiet=flags["quiet"],
    )


def _check_terminal(has_terminal: bool, streams: Collection[str]) -> None:
    if has_terminal and "stdin" in streams and not sys.stdin.isatty():
        raise InvalidArgument("the input device is not a TTY", remedy="Remove the -t flag.")


def _start_attached(settings: Settings, name: str, streams: Collection[str], *, keys: bytes, sig_proxy: bool) -> int:

    container = run_with(connect_standalone(settings), lambda standalone: standalone.get(name))
    has_terminal = container.spec.container_spec.tty
    reads_input = "stdin" in streams and container.spec.container_spec.open_stdin
    _check_terminal(has_terminal and reads_input, streams)
    rows, columns = terminal_size() if has_terminal and sys.stdout.isatty() else (0, 0)
    size = pb.TerminalSize(rows=rows, columns=columns)
    config = pb.AttachConfig(container=container.id, stdin=reads_input, size=size)

    async def stream() -> int:
        async with connect_standalone(settings) as standalone, connect_containers(settings) as client:
            return await stream_stdio(
                lambda inputs: _start_and_stream(settings, standalone, container, client.attach(inputs), streams),
                pb.ExecInput(attach=config),
                reads_input=reads_input,
                sends_size=bool(rows),
                keys=DetachKeys(keys) if has_terminal else None,
                signals=PROXIED_SIGNALS if sig_proxy and not has_terminal else (),
            )

    with raw_terminal() if has_terminal and reads_input else nullcontext():
        return run(stream())


async def _start_and_stream(
    settings: Settings,
    standalone: StandaloneClient,
    container: local_pb2.StandaloneContainer,
    outputs: AsyncIterator[pb.ExecOutput],
    streams: Collection[str],
) -> AsyncIterator[pb.ExecOutput]:
    """Start the container once attached. Yield its exit only after the worker has released its name and ports."""
    await anext(outputs)
    wait_for_exit = await standalone.watch_for(container.id, "removed" if container.spec.auto_remove else "next-exit")
    await standalone.start(container.id)
    await wait_for_lab_ports(settings, standalone, container.id)
    try:
        async for output in outputs:
            kind = output.WhichOneof("kind")
            if kind == "end":
                with suppress(Unavailable):  # the worker was restarted meanwhile; the exit code is known anyway
                    await wait_for_exit()
            if kind not in STREAMS or kind in streams:
                yield output
    except Unavailable as error:
        name = container.spec.name
        raise Unavailable(
            f"lost the connection to this node's runtime; container {name} keeps running",
            remedy=f"Run `pyswarm container logs --follow {name}` for its output, or `pyswarm container wait {name}` "
            "for its exit code.",
        ) from error
