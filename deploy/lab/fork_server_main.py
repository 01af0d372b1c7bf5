"""The process of the lab's fork server; `fork_server.py` is its client.

Run as `python -m pyswarm.deploy.lab.fork_server_main DESCRIPTOR`, one end of a socket pair; it exits when the other
end closes.
"""

import gc
import json
import os
import signal
import socket
import sys
from importlib import import_module
from pkgutil import walk_packages
from typing import NoReturn

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import syscall
from pyswarm.cli import commands, transport
from pyswarm.cli.main import main as command_line
from pyswarm.common import libc
from pyswarm.deploy.lab.fork_server import NUMBER_BYTES

_MESSAGE_BYTES = 128 * 1024


def _next_command(connection: socket.socket) -> list[str] | None:
    """Fork for each command. Return its arguments in the child, or None in the server once the client is gone."""
    while True:
        message, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 4)
        if not message:
            return None
        if os.fork() == 0:
            connection.close()
            request = json.loads(message)
            _enter(request["host"], descriptors)
            os.environ.clear()
            os.environ.update(request["environment"])
            arguments: list[str] = request["arguments"]
            return arguments
        for descriptor in descriptors:
            os.close(descriptor)


def _enter(host: int, descriptors: list[int]) -> None:
    """Take over the streams, enter the host and fork. Only the child returns; the parent reports its exit status."""
    *streams, status_pipe = descriptors
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    namespaces = n.CLONE_NEWNS | n.CLONE_NEWUTS | n.CLONE_NEWIPC | n.CLONE_NEWPID | n.CLONE_NEWNET
    syscall("setns", libc.pidfd_open(host), namespaces)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    child = os.fork()
    if child != 0:
        _wait_for(child, status_pipe)
    os.close(status_pipe)


def _wait_for(child: int, status_pipe: int) -> NoReturn:
    _write_number(status_pipe, child)
    _, status = os.waitpid(child, 0)
    _write_number(status_pipe, os.waitstatus_to_exitcode(status))
    os._exit(0)


def _write_number(status_pipe: int, number: int) -> None:
    os.write(status_pipe, number.to_bytes(NUMBER_BYTES, "little", signed=True))


def main() -> None:
    connection = socket.socket(fileno=int(sys.argv[1]))
    gc.set_threshold(100_000)  # as the command does: imports create many objects but no garbage
    for package in (commands, transport):
        for module in walk_packages(package.__path__, f"{package.__name__}."):
            import_module(module.name)
    # Reap the intermediate processes automatically.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.freeze()
    arguments = _next_command(connection)
    if arguments is None:
        return
    sys.argv = ["pyswarm", *arguments]
    try:
        command_line()
    except SystemExit as exit_request:
        sys.stdout.flush()
        # Interpreter teardown would take longer than most commands.
        os._exit(exit_request.code if isinstance(exit_request.code, int) else 1)


if __name__ == "__main__":
    main()
