"""pyswarmd, the node supervisor: small, no gRPC, standard library only.

    pyswarmd [--root ROOT]
    pyswarmd [--root ROOT] --validate

Starts, adopts and restarts this node's daemons, and makes the node join and leave a cluster. If it is killed, the
daemons and all containers keep running and its successor adopts them. SIGTERM stops the daemons and leaves the
containers and their DNS server running.
"""

import sys

if __name__ == "__main__" or sys.argv[0].endswith("/pyswarmd"):
    # asyncio works without ssl, and OpenSSL would take an eighth of this process's memory.
    sys.modules["ssl"] = None  # type: ignore[assignment]

import asyncio
import os
import signal

from pyswarm.common import log as logging
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.interpreter import python_command
from pyswarm.common.node import lock_file
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.engine_daemon import EngineDaemon
from pyswarm.worker.supervisor.log_rotation import rotate_logs
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.server import SupervisorServer
from pyswarm.worker.supervisor.systemd import Systemd

log = logging.get_logger(__name__)

SOCKET_CHECK_SECONDS = 5.0


async def supervise(paths: NodePaths) -> None:
    """Run until SIGTERM or SIGINT."""
    stop_requested = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    systemd = Systemd()
    membership = Membership(paths)
    server = SupervisorServer(paths, membership)
    membership.code.pin(has_systemd=systemd.is_present)
    await membership.daemons.preload()
    await membership.resume()
    await server.start()
    log.info("supervising", root=str(paths.root))
    systemd.notify("READY=1")
    try:
        async with asyncio.TaskGroup() as group:
            loops = {
                "watchdog": systemd.keep_alive(),
                "logs": rotate_logs(paths.logs),
                "liveness": membership.daemons.watchdog.run(),
                "sockets": _restore_sockets(server, membership.daemons.engine),
                "code": membership.code.watch(),
                "prefork": membership.daemons.expire_preforked_manager(),
            }
            tasks = [group.create_task(loop, name=name) for name, loop in loops.items()]
            if not membership.daemons.uses_docker_engine:
                group.create_task(membership.daemons.engine.reload(), name="engine")
            await stop_requested.wait()
            systemd.notify("STOPPING=1")
            for task in tasks:
                task.cancel()
    finally:
        await server.close()
        await membership.daemons.stop()
    log.info("stopped")


async def _restore_sockets(server: SupervisorServer, engine: EngineDaemon) -> None:
    """Recreate pyswarmd's socket files if they are deleted. Runs until cancelled."""
    while True:
        await asyncio.sleep(SOCKET_CHECK_SECONDS)
        try:
            await server.restore_socket()
        except (OSError, SwarmError) as error:
            log.error("failed to recreate pyswarmd's socket", reason=error)
        await engine.restore_sockets()


def _acquire_node_lock(paths: NodePaths) -> None:
    """Hold the node's lock until this process ends. Raises FailedPrecondition when another pyswarmd holds it."""
    if not lock_file.try_lock(paths.supervisor_lock):
        raise FailedPrecondition(
            f"another pyswarmd already supervises {paths.root}", remedy="Use that one, or stop it first."
        )


def main() -> None:
    # The daemons inherit the mask, and pyswarmd controls them with signals.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())

    options = {
        "--validate": {"action": "store_true", "help": "check config.toml and exit"},
        "--can-notify": {"action": "store_true", "help": "exit with status 0: this version supports sd_notify"},
    }
    arguments = read_arguments("pyswarmd", "the node supervisor", options)
    if arguments.can_notify:
        return
    if arguments.validate:
        # Parsing the settings needs more imports than the supervisor may load.
        root = ["--root", arguments.root] if arguments.root else []
        command = python_command("-m", "pyswarm.common.node.settings_file", *root)
        os.execv(command[0], command)
    logging.configure(component="pyswarmd")
    paths = NodePaths.from_environment(arguments.root)
    try:
        _acquire_node_lock(paths)
        repair_timeouts()
        asyncio.run(supervise(paths))
    except SwarmError as error:
        sys.exit(f"pyswarmd: {error}")


if __name__ == "__main__":
    main()
