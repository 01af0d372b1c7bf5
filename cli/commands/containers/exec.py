"""`pyswarm container exec`: execute a command in a running container."""

import os
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.client.tasks.terminal import raw_terminal, terminal_size
from pyswarm.cli.command_classes import Command, all_of, without_separator
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.attach import detach_keys_option
from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
from pyswarm.cli.commands.containers.stdio_stream import stream_stdio
from pyswarm.cli.flags.env_file import parse_env_file
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.containers.pending import find_when_started
from pyswarm.cli.settings import Settings
from pyswarm.common.values.detach_keys import DetachKeys, parse_keys
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

process_options = all_of(
    click.option("-d", "--detach", is_flag=True, help="Detached mode: run the command in the background"),
    click.option(
        "-e",
        "--env",
        "env",
        multiple=True,
        metavar="NAME=VALUE",
        help="Set environment variables; NAME alone passes the local value",
    ),
    click.option(
        "--env-file", "env_files", multiple=True, metavar="FILE", help="Read in a file of environment variables"
    ),
    click.option("--privileged", is_flag=True, help="Give all capabilities to the command"),
    click.option("-u", "--user", default="", metavar="USER[:GROUP]", help="Username or UID, and optionally a group"),
    click.option("-w", "--workdir", default="", metavar="DIR", help="Working directory inside the container"),
    detach_keys_option,
)
exec_options = all_of(
    click.option("-i", "--interactive", is_flag=True, help="Keep STDIN open"),
    click.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY"),
    process_options,
)
"""Shared with `service exec`. `exec_config` takes all of their values but `detach_keys`."""

command_argument = click.argument(
    "command", metavar="COMMAND [ARG...]", nargs=-1, required=True, type=click.UNPROCESSED, callback=without_separator
)


@click.command(
    "exec",
    cls=Command,
    help=(
        "Execute a command in a running container. On a manager or with a context, that may be a task on any node. "
        "Exits with the command's status, or with 126 or 127 if it cannot be executed."
    ),
    context_settings={"allow_interspersed_args": False},
)
@exec_options
@click.argument("name", metavar="CONTAINER")
@command_argument
@pass_settings
def execute(settings: Settings, /, detach_keys: str, name: str, command: Sequence[str], **flags: Any) -> int:
    keys = DetachKeys(parse_keys(detach_keys))
    config = exec_config(command, **flags)

    def local() -> int:
        # Look it up before entering raw mode, so that a waiting user can read the notice and press Ctrl-C.
        config.container = run(_find_container(settings, name))
        with raw_terminal() if config.tty and config.stdin else nullcontext():
            return run(_execute(settings, config, keys if config.tty else None))

    def remote(target: str) -> int:
        from pyswarm.cli.commands.containers.task_streams import execute_in_task

        return execute_in_task(settings, target, config, keys)

    return on_container_or_task(settings, name, local=local, remote=remote)


def exec_config(
    command: Sequence[str],
    *,
    detach: bool,
    interactive: bool,
    tty: bool,
    env: Sequence[str],
    env_files: Sequence[str],
    privileged: bool,
    user: str,
    workdir: str,
) -> pb.ExecConfig:
    """Raises InvalidArgument, and OSError for an env file."""
    if tty and interactive and not detach and not sys.stdin.isatty():
        raise InvalidArgument("the input device is not a TTY", remedy="Remove the -t flag.")
    rows, columns = terminal_size() if tty else (0, 0)
    from_files = [entry for file in env_files for entry in parse_env_file(file, read_text(file))]
    return pb.ExecConfig(
        args=command,
        env=[
            text if "=" in text else f"{text}={os.environ[text]}"
            for text in (*from_files, *env)
            if "=" in text or text in os.environ
        ],
        dir=workdir,
        user=user,
        privileged=privileged,
        tty=tty,
        stdin=interactive and not detach,
        detach=detach,
        size=pb.TerminalSize(rows=rows, columns=columns),
    )


async def _find_container(settings: Settings, name: str) -> str:
    async with connect_containers(settings) as client:
        return (await find_when_started(settings, client, name)).id


async def _execute(settings: Settings, config: pb.ExecConfig, keys: DetachKeys | None) -> int:
    async with connect_containers(settings) as client:
        return await stream_stdio(
            client.execute,
            pb.ExecInput(start=config),
            reads_input=config.stdin,
            sends_size=config.tty and config.stdin,
            keys=keys,
        )
