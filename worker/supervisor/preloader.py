"""Import the modules that the daemons have in common, fork a process for each daemon, and exit.

    python -m pyswarm.worker.supervisor.preloader DAEMON=DESCRIPTOR...

The processes share the pages of those modules until they write to them. Each descriptor is a socket to pyswarmd
(`prefork.py`), which receives the process's pid, and later sends the daemon's arguments, standard input and log file.

Importing a preloaded module must not start a thread, open a descriptor, create a gRPC object or draw random numbers:
threads do not survive a fork, and the rest would be shared between daemons.
"""

import gc
import os
import runpy
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module

from pyswarm.common.interpreter import daemon_command
from pyswarm.worker.supervisor.prctl import set_command_line

_OF_ALL_DAEMONS = (
    "asyncio",
    "uvloop",
    "pyswarm.common.daemon.arguments",
    "pyswarm.common.daemon.free_memory",
    "pyswarm.common.daemon.loop_heartbeat",
    "pyswarm.common.daemon.supervisor_client",
    "pyswarm.common.entropy",
    "pyswarm.common.node.node_record",
    "pyswarm.common.node.settings_file",
    "pyswarm.common.rpc.server",
    "pyswarm.common.specs.storage.volume_options",
    "pyswarm.common.template.placeholders",
    "pyswarm.common.values.image_reference",
    "pyswarm.proto.codec.errors",
    "pyswarm.proto.v1.build_pb2",
    "pyswarm.proto.v1.layers_pb2",
    "pyswarm.proto.v1.runtime_pb2_grpc",
    "pyswarm.proto.v1.volume_jobs_pb2",
)
_OF_CLUSTER_MEMBERS = (
    "immutables",
    "pyswarm.common.pki.csr",
    "pyswarm.common.pki.identity",
    "pyswarm.common.pki.trust",
    "pyswarm.common.rpc.client",
    "pyswarm.common.rules.node_support.agent_features",
    "pyswarm.common.template.payload_template",
    "pyswarm.proto.codec.messages",
    "pyswarm.proto.model.objects",
    "pyswarm.proto.v1.ca_pb2",
    "pyswarm.proto.v1.dispatcher_pb2",
    "pyswarm.proto.v1.logs_pb2",
    "pyswarm.proto.v1.raft_pb2",
    "pyswarm.proto.v1.usage_pb2",
)

STAGES = (
    (_OF_ALL_DAEMONS, ("pyswarm-runtime",)),
    (_OF_CLUSTER_MEMBERS, ("pyswarm-manager", "pyswarm-worker")),
)
"""The modules to import, and the daemons that are forked after them."""

_MESSAGE_BYTES_MAX = 8192


def main() -> None:
    descriptors = dict(argument.split("=") for argument in sys.argv[1:])
    connections = {name: socket.socket(fileno=int(number)) for name, number in descriptors.items()}
    for modules, names in STAGES:
        for module in modules:
            import_module(module)
        # A collection writes to every object that it examines, which would copy the shared pages.
        gc.freeze()
        for name in filter(connections.__contains__, names):
            connection = connections.pop(name)
            if (pid := os.fork()) == 0:
                for other in connections.values():
                    other.close()
                _run_daemon(_wait_for_activation(name, connection))
                return
            with connection:
                connection.send(b"%d" % pid)
    os._exit(0)  # pyswarmd is waiting, and the interpreter's teardown is slow


def _wait_for_activation(name: str, connection: socket.socket) -> list[str]:
    """Take over the daemon's standard streams and return its arguments. Exits if pyswarmd has ended."""
    os.setsid()
    with suppress(OSError):  # only for `ps`
        set_command_line(daemon_command("-m", f"{__package__}.preloader", name))
    with connection:
        message, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES_MAX, 2)
    if not message:
        os._exit(0)
    stdin, output = descriptors
    for stream, descriptor in enumerate((stdin, output, output)):
        os.dup2(descriptor, stream)
    os.close(stdin)
    os.close(output)
    return os.fsdecode(message).split("\0")


def _run_daemon(arguments: Sequence[str]) -> None:
    """Continue as `python -m MODULE ...`: with the preloaded modules if possible, and otherwise through an exec."""
    command = daemon_command(*arguments)
    try:
        set_command_line(command)  # pyswarmd adopts a daemon by its command line if it has no pid file
    except OSError:
        os.execv(command[0], command)
    _, module, *sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
