"""The worker daemon: runs standalone containers on every node (`standalone/`), and tasks in a cluster (`member.py`).

python -m pyswarm.worker.main --root ROOT

SIGTERM     exit, and leave every container running
SIGWINCH    sent by pyswarmd after it has written `node.json`: start working for that cluster
SIGUSR1     for `pyswarm leave`: notify the managers, remove tasks and networks, notify pyswarmd, keep running
SIGUSR2     the machine is shutting down: stop all containers gracefully, notify the managers, and exit
"""

import asyncio
import gc
import signal
import sys

import uvloop

from pyswarm.common import log as logging
from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.daemon.free_memory import trim_heap_when_idle
from pyswarm.common.daemon.loop_heartbeat import start_heartbeat
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.interpreter import unset_daemon_variables
from pyswarm.common.node.node_record import NodeRecord, read_node_record
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.rpc.fast_loop import GrpcUvloop
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.member import NativeMember, create_member
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.standalone.subsystem import StandaloneSubsystem

log = logging.get_logger(__name__)

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGUSR2, signal.SIGUSR1, signal.SIGWINCH)
"""In the order in which they are handled when several are pending."""


class _Shutdown(Exception):
    """Ends all tasks of the daemon."""


class WorkerDaemon:
    def __init__(self, paths: NodePaths, settings: NodeSettings, runtime: RuntimeClient) -> None:
        self._paths, self._settings, self._runtime = paths, settings, runtime
        self._member: tuple[NativeMember, asyncio.Task[None]] | None = None
        self._signals: set[signal.Signals] = set()
        self._is_signalled = asyncio.Event()

    async def run(self) -> None:
        """Run until a signal requests an exit."""
        # Install the handlers before reading the record: pyswarmd writes it first and signals afterwards.
        for number in SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, self._on_signal, number)
        node = read_node_record(self._paths.node_file)
        standalone: StandaloneSubsystem | None = None
        try:
            async with asyncio.TaskGroup() as tasks:
                standalone = StandaloneSubsystem(
                    self._paths, self._settings, self._runtime, tasks, is_in_cluster=node is not None
                )
                tasks.create_task(standalone.run(), name="standalone")
                tasks.create_task(trim_heap_when_idle(), name="memory")
                await self._start_member(node, standalone, tasks)
                while await self._handle_signal(await self._next_signal(), standalone, tasks):
                    pass
                raise _Shutdown
        except* _Shutdown:
            log.info("stopped")
        finally:
            if standalone is not None:
                await standalone.networks.close()

    def _on_signal(self, number: signal.Signals) -> None:
        self._signals.add(number)
        self._is_signalled.set()

    async def _next_signal(self) -> signal.Signals:
        if not self._signals:
            self._is_signalled.clear()
            await self._is_signalled.wait()
        number = min(self._signals, key=SIGNALS.index)
        self._signals.remove(number)
        return number

    async def _handle_signal(
        self, number: signal.Signals, standalone: StandaloneSubsystem, tasks: asyncio.TaskGroup
    ) -> bool:
        """Handle a signal; return whether the daemon keeps running."""
        if number is signal.SIGWINCH:
            if self._member is None and load_startup_settings(self._paths, component="worker") != self._settings:
                log.info("config.toml has changed: restarting")
                return False
            await self._start_member(read_node_record(self._paths.node_file), standalone, tasks)
            return True
        if number is signal.SIGUSR1:
            await self._leave(standalone)
            # A pyswarmd that has missed the message waits for the worker to exit.
            return await notify_supervisor(self._paths.supervisor_socket, {"op": "left"}) is not None
        if number is signal.SIGUSR2:
            async with asyncio.TaskGroup() as group:
                group.create_task(standalone.end_containers(), name="end-standalone")
                if self._member is not None:
                    group.create_task(self._member[0].end_tasks(), name="end-tasks")
        elif self._member is not None:
            await self._member[0].pause()
        return False

    async def _start_member(
        self, node: NodeRecord | None, standalone: StandaloneSubsystem, tasks: asyncio.TaskGroup
    ) -> None:
        if node is not None and self._member is None:
            member = await create_member(self._paths, node, self._settings, self._runtime, standalone)
            gc.freeze()
            self._member = (member, tasks.create_task(member.run(), name="member"))

    async def _leave(self, standalone: StandaloneSubsystem) -> None:
        # A pending SIGWINCH refers to the cluster that is being left.
        self._signals.discard(signal.SIGWINCH)
        if self._member is not None:
            member, running = self._member
            await member.leave()
            running.cancel()
            await asyncio.wait({running})
            self._member = None
            await standalone.leave_cluster()
            gc.unfreeze()


async def _run(paths: NodePaths, settings: NodeSettings) -> None:
    start_heartbeat()
    runtime = RuntimeClient(paths.runtime_socket)
    try:
        await WorkerDaemon(paths, settings, runtime).run()
    finally:
        await runtime.close()


def main() -> None:
    unset_daemon_variables()
    arguments = read_arguments("pyswarm-worker", "the worker daemon; pyswarmd starts it on every node")
    paths = NodePaths.from_environment(arguments.root)
    settings = load_startup_settings(paths, component="worker")
    gc.freeze()
    repair_timeouts()
    failure: BaseException | None = None
    try:
        # Use uvloop, like the manager and the runtime: it speeds up the dozens of loop iterations of a task's start.
        uvloop.run(_run(paths, settings), loop_factory=GrpcUvloop)
    except* SwarmError as group:
        failure = first_error(group)
    if failure is not None:
        sys.exit(f"pyswarm-worker: {failure}")


if __name__ == "__main__":
    main()
