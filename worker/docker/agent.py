"""Run the agent of a node that uses Docker Engine until a stop is requested. The same on Linux and Windows."""

import asyncio
import enum
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.log import get_logger
from pyswarm.common.node.logins.login_lookup import find_login, load_logins
from pyswarm.common.node.node_record import ManagerAddress, NodeRecord, read_node_record
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.pki.certificate_files import recover
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.logins import ANONYMOUS, Login
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.interfaces import SecretFilesPort
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.cluster_member import ClusterMember, MemberListener, manager_pool
from pyswarm.worker.docker.description import describe_engine_node
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.images import docker_client_login
from pyswarm.worker.docker.engine.info import EngineInfo
from pyswarm.worker.docker.engine.inspection import Signal
from pyswarm.worker.docker.engine.runtime import EngineRuntime, container_address
from pyswarm.worker.docker.engine.windows_files import WindowsFiles
from pyswarm.worker.docker.engine_monitor import EngineMonitor, wait_for_engine
from pyswarm.worker.docker.network.engine_network import EngineNetwork, MetadataGuard
from pyswarm.worker.docker.status_file import FileListener

log = get_logger(__name__)

STOP_TASKS_SECONDS: Final = 30.0
"""How long tasks get to stop when the node leaves. `membership.leave` then removes the rest by force."""


class Stop(enum.Enum):
    RESTART = enum.auto()
    """Tasks keep running, and the managers wait for the next agent."""
    SHUTDOWN = enum.auto()
    """The machine is shutting down: stop the tasks gracefully."""
    LEAVE = enum.auto()
    """The node leaves its cluster: remove the tasks. `membership.leave` does the rest."""


def require_engine_node(paths: NodePaths) -> NodeRecord:
    """Return the node's record. Raises FailedPrecondition unless it is in a cluster with Docker Engine."""
    node = read_node_record(paths.node_file)
    if node is None or not node.engine_address:
        raise FailedPrecondition(
            "This node is not part of a cluster." if node is None else "This node does not use Docker Engine.",
            remedy="Join a cluster first." if node is None else "Use `pyswarm` to manage it.",
        )
    return node


async def run_agent(
    paths: NodePaths,
    wait_for_stop: Callable[[], Awaitable[Stop]],
    *,
    files: SecretFilesPort,
    listener: MemberListener | None = None,
    usage: Callable[[], bytes] = bytes,
    metadata_guard: MetadataGuard | None = None,
) -> None:
    """Wait for the Engine, then run until `wait_for_stop` returns. Raises SwarmError or OSError if it cannot run.

    `files` holds the tasks' secrets and configs. Without a `listener`, the agent's state goes to `status_file.py`.
    `usage` returns the machine's latest usage sample.
    """
    settings = load_startup_settings(paths, component="agent")
    node = require_engine_node(paths)
    problems = _ProblemMerger(listener or FileListener(paths, node))
    client = EngineClient(node.engine_address)
    signals: dict[str, Signal] = {}
    try:
        async with asyncio.TaskGroup() as group:
            stop = group.create_task(_call(wait_for_stop), name="wait-for-stop")
            while not stop.done():
                waiting = group.create_task(wait_for_engine(client, problems.engine_problem_changed), name="engine")
                await asyncio.wait({waiting, stop}, return_when=asyncio.FIRST_COMPLETED)
                if waiting.done():
                    member = EngineMember(
                        paths, settings, client, waiting.result(), files, problems, signals, usage, metadata_guard
                    )
                    await member.run_until(stop)
                waiting.cancel()
    except ExceptionGroup as errors:
        raise _unwrap_error(errors) from errors
    finally:
        await client.close()
    log.info("stopped")


class EngineMember:
    """The agent and its connection to the managers, for as long as the Engine stays the same."""

    def __init__(
        self,
        paths: NodePaths,
        settings: NodeSettings,
        client: EngineClient,
        info: EngineInfo,
        files: SecretFilesPort,
        problems: "_ProblemMerger",
        foreign_signals: dict[str, Signal],
        usage: Callable[[], bytes],
        metadata_guard: MetadataGuard | None,
    ) -> None:
        # Read again: the list of managers may have changed since the process started.
        node = require_engine_node(paths)
        recover(paths.certificates)
        description = describe_engine_node(info, settings, node.labels)
        log.info("using Docker Engine", address=client.address, version=info.version, os=info.os_type)
        self._network = EngineNetwork(partial(container_address, client), metadata_guard=metadata_guard)
        self._journal = Journal(paths.worker / "tasks")
        self._engine = EngineMonitor(client, info, problems.engine_problem_changed)
        runtime = EngineRuntime(
            client,
            info,
            node_id=node.node_id,
            port_bindings=self._network.port_bindings,
            staged_files=files if isinstance(files, WindowsFiles) else None,
            node_login=partial(_node_login, paths),
            foreign_signals=foreign_signals,
        )
        reporter = Reporter()
        self._agent = Agent(
            runtime=runtime,
            network=self._network,
            secrets=files,
            journal=self._journal,
            reporter=reporter,
            clock=SYSTEM_CLOCK,
            node_id=node.node_id,
            node=description,
            stop_order_file=paths.stop_order_file,
        )
        self._member = ClusterMember(
            paths,
            node,
            pool=manager_pool(paths, node),
            agent=self._agent,
            reporter=reporter,
            runtime=runtime,
            listener=problems,
            describe=lambda: description,
            conditions=self._engine.conditions,
            problems=self._network.problems,
            usage=usage,
        )

    async def run_until(self, stop: "asyncio.Task[Stop]") -> None:
        """Return after acting on `stop`, or earlier if Docker Engine has changed or has been down for too long."""
        try:
            async with asyncio.TaskGroup() as group:
                work = (
                    group.create_task(self._member.run(), name="cluster-member"),
                    group.create_task(self._engine.run(), name="engine-monitor"),
                )
                changed = group.create_task(self._engine.has_changed.wait(), name="engine-changed")
                abandoned = group.create_task(self._engine.is_abandoned.wait(), name="engine-abandoned")
                await asyncio.wait({stop, changed, abandoned}, return_when=asyncio.FIRST_COMPLETED)
                if stop.done():
                    await self._stop(stop.result())
                elif changed.done():
                    log.info("Docker Engine has changed: describing the node again")
                    await self._member.pause()
                else:
                    log.warning("Docker Engine is still down: disconnecting, so that the managers reschedule the tasks")
                for task in (*work, changed, abandoned):
                    task.cancel()
        finally:
            self._journal.close()
            await self._network.close()

    async def _stop(self, stop: Stop) -> None:
        if stop is Stop.RESTART:
            await self._member.pause()
        elif stop is Stop.LEAVE:
            await self._leave()
        elif await self._engine.responds():
            await self._member.end_tasks()

    async def _leave(self) -> None:
        await self._member.announce_leave()
        if not await self._engine.responds():
            return
        try:
            async with asyncio.timeout(STOP_TASKS_SECONDS):
                await self._agent.resumed()
                await self._agent.remove_everything()
        except TimeoutError:
            log.warning("some tasks have not stopped in time and will be killed", seconds=STOP_TASKS_SECONDS)


class _ProblemMerger:
    """A `MemberListener` that reports the Engine's problem if it has one, and otherwise the connection's."""

    def __init__(self, listener: MemberListener) -> None:
        self._listener = listener
        self._engine_problem: SwarmError | None = None
        self._connection_problem: SwarmError | None = None

    async def managers_listed(self, managers: tuple[ManagerAddress, ...]) -> None:
        await self._listener.managers_listed(managers)

    async def first_session_opened(self) -> None:
        # Clear any problem that an earlier `ClusterMember` reported, because the new one does not know about it.
        await self.problem_changed(None)
        await self._listener.first_session_opened()

    async def problem_changed(self, problem: SwarmError | None) -> None:
        self._connection_problem = problem
        await self._listener.problem_changed(self._engine_problem or problem)

    async def engine_problem_changed(self, problem: SwarmError | None) -> None:
        self._engine_problem = problem
        await self._listener.problem_changed(problem or self._connection_problem)


async def _node_login(paths: NodePaths, registry: str) -> Login:
    """Return the login of `pyswarm login`, or else that of `docker login`."""
    login = await find_login(load_logins(paths.registry_logins), registry)
    return login if login != ANONYMOUS else await docker_client_login(registry)


async def _call(wait_for_stop: Callable[[], Awaitable[Stop]]) -> Stop:
    return await wait_for_stop()


def _unwrap_error(errors: ExceptionGroup[Exception]) -> Exception:
    """Return the group's first error if it is one to show to a user, and otherwise the group."""
    first = first_error(errors)
    return first if isinstance(first, SwarmError | OSError) else errors
