"""The command line of `pyswarm-agent`. Exit status: 0 on success, 1 on an error, 2 on wrong usage."""

import argparse
import asyncio
import logging
import sys
from pathlib import Path
from typing import Final

import webencodings

from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.node.addresses import with_port
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.version import VERSION
from pyswarm.worker.docker.windows.layout import node_paths
from pyswarm.worker.docker.windows.security import require_administrator
from pyswarm.worker.docker.windows.service import run_service
from pyswarm.worker.docker.windows.service_manager import SERVICE_COMMAND

_INTERRUPTED: Final = 130
_LOCAL_PIPES: Final = "//./pipe/"
_TOKEN_BYTES_MAX: Final = 4096


def main() -> int:
    arguments = _parser().parse_args()
    repair_timeouts()
    try:
        require_administrator()
        if arguments.command == SERVICE_COMMAND:
            run_service(NodePaths(arguments.root))
            return 0
        return asyncio.run(_run_command(arguments))
    except (SwarmError, OSError) as error:
        print("Error:", "\n".join(map(escape_line, str(error).splitlines())), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return _INTERRUPTED


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="pyswarm-agent", description="Run this machine's Docker Engine as a worker of a pyswarm cluster."
    )
    parser.add_argument("--version", action="version", version=f"pyswarm-agent {VERSION}")
    commands = parser.add_subparsers(dest="command", required=True, metavar="{join,status,leave}")
    join = commands.add_parser("join", help="join a cluster as a worker, and install and start the service")
    token = join.add_mutually_exclusive_group(required=True)
    token.add_argument("--token", help="the worker token: `pyswarm join-token -q worker` on a manager")
    token.add_argument("--token-file", type=Path, metavar="FILE", help="read the token from a file")
    join.add_argument("--availability", choices=("active", "pause", "drain"), default="active", help="default: active")
    join.add_argument(
        "--label", type=_label, action="append", default=[], metavar="NAME=VALUE", help="set engine.labels.NAME"
    )
    join.add_argument("--docker-socket", type=_pipe_address, metavar="PIPE", help=r"default: \\.\pipe\docker_engine")
    join.add_argument("remote", metavar="HOST[:PORT]", help="a manager")
    commands.add_parser("status", help="show the node's state; the exit status is 0 if it can run tasks")
    commands.add_parser("leave", help="stop the node's tasks, leave the cluster and remove the service")
    commands.add_parser(SERVICE_COMMAND).add_argument("root", type=Path)
    return parser


async def _run_command(arguments: argparse.Namespace) -> int:
    # Imported late: the service must report to Windows before it loads gRPC.
    from pyswarm.worker.docker.windows import commands

    logging.disable(logging.WARNING)  # `leave` runs an agent in this process
    paths = node_paths()
    if arguments.command == "status":
        report = await commands.status(paths)
        print("\n".join(map(escape_line, report.lines)))
        return 0 if report.is_healthy else 1
    if arguments.command == "leave":
        await commands.leave(paths)
        print("Node left the swarm.")
        return 0
    await commands.join(
        paths,
        token=_read_token(arguments.token_file) if arguments.token is None else arguments.token.strip(),
        remote=with_port(arguments.remote),
        engine_address=arguments.docker_socket,
        availability=arguments.availability,
        labels=dict(arguments.label),
    )
    print("This node joined a swarm as a worker.")
    return 0


def _read_token(file: Path) -> str:
    """Windows PowerShell's `>` writes UTF-16."""
    with file.open("rb") as stream:
        content = stream.read(_TOKEN_BYTES_MAX)
    text, _ = webencodings.decode(content, "utf-8", errors="replace")
    if not (token := text.strip()):
        remedy = "Run `pyswarm join-token -q worker` on a manager to get it."
        raise InvalidArgument(f"{file} contains no token", remedy=remedy)
    return token


def _label(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    if not name:
        raise argparse.ArgumentTypeError(f"{text!r} is not of the form NAME=VALUE")
    return name, value


def _pipe_address(text: str) -> str:
    path = text.removeprefix("npipe://").replace("\\", "/")
    if not path.startswith(_LOCAL_PIPES) or path == _LOCAL_PIPES:
        raise argparse.ArgumentTypeError(r"must be a named pipe of this machine: \\.\pipe\NAME")
    return f"npipe://{path}"
