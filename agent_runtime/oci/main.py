"""`pyswarm-oci`: the OCI runtime command line, with runc's commands and flags.

Errors go to stderr and, optionally, to a log in the format that containerd and conmon read. It uses argparse rather
than click: a container engine starts the runtime several times per container, so import time matters.
"""

import argparse
import os
import sys
from collections.abc import Callable
from pathlib import Path

from pyswarm.agent_runtime.oci import commands
from pyswarm.agent_runtime.oci.messages import Messages
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.version import VERSION


def main() -> None:
    arguments = _parser().parse_args()
    messages = Messages(arguments.log, arguments.log_format)
    try:
        sys.exit(commands.run(arguments, messages))
    except SwarmError as error:
        messages.error(error.message)
        if error.remedy:
            print(error.remedy, file=sys.stderr)
        sys.exit(getattr(error, "exit_code", 1))
    except OSError as error:
        where = f" {error.filename}" if error.filename else ""
        messages.error(f"cannot {arguments.command}:{where} {os.strerror(error.errno or 0)} ({error})")
        sys.exit(1)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="pyswarm-oci", description="Run containers from OCI bundles.")
    parser.add_argument("--root", type=Path, help=f"directory for container state ({commands.DEFAULT_ROOT})")
    parser.add_argument(commands.REEXEC_FLAG, action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--log", type=_path, default="", help="write errors to this file as well")
    parser.add_argument("--log-format", choices=("text", "json"), default="text")
    parser.add_argument("--debug", action="store_true", help="accepted for runc compatibility; has no effect")
    parser.add_argument("--systemd-cgroup", action="store_true", help="create cgroups through systemd")
    parser.add_argument("--rootless", default="auto", help=argparse.SUPPRESS)
    parser.add_argument("--criu", default="", help=argparse.SUPPRESS)
    version = f"pyswarm-oci version {VERSION}\nspec: {commands.OCI_VERSION}"
    parser.add_argument("--version", "-v", action="version", version=version)
    subparsers = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, (add_arguments, summary) in _COMMANDS.items():
        add_arguments(subparsers.add_parser(name, help=summary, description=summary))
    return parser


def _path(text: str) -> str:
    """Make a path absolute, because it is used after the working directory changes. "" stays empty."""
    return os.path.abspath(text) if text else ""


def _id_only(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id")


def _create_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--bundle", "-b", type=Path, default=Path(), help="directory of config.json")
    parser.add_argument(
        "--console-socket", type=_path, default="", help="socket that receives the container's terminal"
    )
    parser.add_argument("--pid-file", type=_path, default="", help="where to write the first process's pid")
    parser.add_argument("--preserve-fds", type=int, default=0, help="number of extra descriptors to pass, from 3 up")
    parser.add_argument("--no-pivot", action="store_true", help="do not use pivot_root (for an initramfs root)")
    parser.add_argument("--no-new-keyring", action="store_true", help="keep the caller's session keyring")
    parser.add_argument("id")


def _run_flags(parser: argparse.ArgumentParser) -> None:
    _create_flags(parser)
    parser.add_argument("--detach", "-d", action="store_true", help="do not wait")
    parser.add_argument("--keep", action="store_true", help="do not delete the container when it exits")
    parser.add_argument("--no-subreaper", action="store_true", help=argparse.SUPPRESS)


def _kill_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--all", "-a", action="store_true", help="send it to every process")
    parser.add_argument("id")
    parser.add_argument("signal", nargs="?", default="SIGTERM")


def _delete_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--force", "-f", action="store_true", help="kill it first; ignore a missing container")
    parser.add_argument("id")


def _exec_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--console-socket", type=_path, default="")
    parser.add_argument("--pid-file", type=_path, default="")
    parser.add_argument("--cwd", default="")
    parser.add_argument("--env", "-e", action="append", default=[])
    parser.add_argument("--tty", "-t", action="store_true")
    parser.add_argument("--user", "-u", default="", help="UID[:GID]")
    parser.add_argument("--additional-gids", "-g", type=int, action="append", default=[])
    parser.add_argument("--process", "-p", default="", help="a process.json")
    parser.add_argument("--detach", "-d", action="store_true")
    parser.add_argument("--cap", "-c", action="append", default=[])
    parser.add_argument("--no-new-privs", action="store_true")
    parser.add_argument("--preserve-fds", type=int, default=0)
    parser.add_argument("--ignore-paused", action="store_true")
    parser.add_argument("--cgroup", action="append", default=[], help="[CONTROLLER[,...]:]PATH below the container's")
    parser.add_argument("--process-label", default="")
    parser.add_argument("--apparmor", default="")
    parser.add_argument("id")
    parser.add_argument("args", nargs=argparse.REMAINDER)


def _ps_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--format", "-f", choices=("table", "json"), default="table")
    parser.add_argument("id")
    parser.add_argument("options", nargs=argparse.REMAINDER)


def _events_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--interval", default="5s")
    parser.add_argument("--stats", action="store_true", help="show the statistics once and exit")
    parser.add_argument("id")


def _update_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--resources", "-r", default="", help="file with a resources object, - for standard input")
    for name in commands.UPDATE_FLAGS:
        parser.add_argument(f"--{name}", default=None)
    parser.add_argument("id")


def _list_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--format", "-f", choices=("table", "json"), default="table")
    parser.add_argument("--quiet", "-q", action="store_true")


def _spec_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--bundle", "-b", type=Path, default=Path())
    parser.add_argument(
        "--rootless", action="store_true", dest="rootless_spec", help="generate a config for a rootless container"
    )


_COMMANDS: dict[str, tuple[Callable[[argparse.ArgumentParser], None], str]] = {
    "create": (_create_flags, "Create a container that waits for its start."),
    "start": (_id_only, "Execute the program of a created container."),
    "state": (_id_only, "Show the state of a container."),
    "kill": (_kill_flags, "Send a signal to a container's first process."),
    "delete": (_delete_flags, "Remove a stopped container."),
    "run": (_run_flags, "Create and start a container, and wait for it to exit."),
    "exec": (_exec_flags, "Execute another program in a running container."),
    "ps": (_ps_flags, "Show the processes of a container."),
    "events": (_events_flags, "Show a container's resource usage and OOM events."),
    "pause": (_id_only, "Suspend all processes of a container."),
    "resume": (_id_only, "Resume a paused container."),
    "update": (_update_flags, "Change the limits of a container."),
    "list": (_list_flags, "List containers."),
    "spec": (_spec_flags, "Write an example config.json."),
    "features": (lambda _parser: None, "Show the features that this runtime supports."),
}

if __name__ == "__main__":
    main()
