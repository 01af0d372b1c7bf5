"""Connect a node's agent to its cluster: the session, credentials, trust updates and log publishing.

Shared by native nodes (`member.py`) and nodes that use Docker Engine (`docker/agent.py`), so it also runs on Windows.
The caller builds the agent, with the runtime and the network of its kind of node.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import grpc.aio

from pyswarm.common import log as logging
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.node.advertising import moved_managers_remedy
from pyswarm.common.node.instance import Instance
from pyswarm.common.node.node_record import ManagerAddress, NodeRecord
from pyswarm.common.pki.trust_follower import TrustFollower
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import Reason, SwarmError, Unreachable
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import dispatcher_pb2
from pyswarm.worker.agent.address_watch import AddressWatch
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.credentials import Credentials
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.network_reporter import GetFloatingStatus, GetProblems
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions
from pyswarm.worker.agent.left_behind import LeftBehindCheck
from pyswarm.worker.agent.logs import LogPublisher
from pyswarm.worker.agent.role import RoleState
from pyswarm.worker.agent.stored_logs import StoredLogs
from pyswarm.worker.runtime.port import RuntimePort

if TYPE_CHECKING:
    from pyswarm.worker.agent.relay.dialer import RelayDialer

log = logging.get_logger(__name__)


class MemberListener(Protocol):
    """Receives the changes that the node must persist or show to its administrator."""

    async def managers_listed(self, managers: tuple[ManagerAddress, ...]) -> None: ...

    async def first_session_opened(self) -> None: ...

    async def problem_changed(self, problem: SwarmError | None) -> None:
        """`problem` is why no manager can be reached; None once one can."""


class SupervisorListener:
    """Forwards everything to pyswarmd, which writes `node.json` and answers `pyswarm info`."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket

    async def managers_listed(self, managers: tuple[ManagerAddress, ...]) -> None:
        await notify_supervisor(self._socket, {"op": "managers", "managers": [vars(m) for m in managers]})

    async def first_session_opened(self) -> None:
        await notify_supervisor(self._socket, {"op": "session"})

    async def problem_changed(self, problem: SwarmError | None) -> None:
        details = {"message": problem.message, "remedy": problem.remedy} if problem is not None else {}
        await notify_supervisor(self._socket, {"op": "trouble", **details})


def manager_pool(paths: NodePaths, node: NodeRecord) -> ManagerPool:
    return ManagerPool(node.manager_addresses, lambda: channel_credentials(paths.certificates))


class ClusterMember:
    """Runs `agent`, and closes `pool` when it ends. The arguments from `describe` on are those of `Sessions`."""

    def __init__(
        self,
        paths: NodePaths,
        node: NodeRecord,
        *,
        pool: ManagerPool,
        agent: Agent,
        reporter: Reporter,
        runtime: RuntimePort,
        listener: MemberListener,
        on_desired_role: Callable[[RoleState], None] = lambda _: None,
        on_reboot_request: Callable[[str], None] = lambda _: None,
        relay: "RelayDialer | None" = None,
        runtime_channel: grpc.aio.Channel | None = None,
        describe: Callable[[], NodeDescription],
        conditions: Callable[[], tuple[NodeCondition, ...]],
        problems: GetProblems | None = None,
        floating: GetFloatingStatus = lambda: None,
        on_removed: Callable[[], None] = lambda: None,
        layers_port: int = 0,
        usage: Callable[[], bytes] = bytes,
    ) -> None:
        self._pool, self._agent, self._reporter = pool, agent, reporter
        self._listener, self._on_desired_role = listener, on_desired_role
        self._on_reboot_request = on_reboot_request
        self._node = node
        self._instance = Instance(paths)
        self._on_removed = on_removed
        self._contact = Contact()
        # A separate pool: a renewal drops its channel, which must not end the current session.
        self._renewal_pool = manager_pool(paths, node)
        self._credentials = Credentials(
            paths.certificates,
            pool=self._renewal_pool,
            contact=self._contact,
            clock=SYSTEM_CLOCK,
            entropy=SYSTEM_ENTROPY,
        )
        self._sessions = Sessions(
            pool=pool,
            agent=agent,
            reporter=reporter,
            entropy=SYSTEM_ENTROPY,
            describe=describe,
            addr=node.advertise_addr,
            on_message=self._on_session_message,
            contact=self._contact,
            wait_until_ready=self._credentials.until_valid,
            problems=problems,
            floating=floating,
            layers_port=layers_port,
            conditions=conditions,
            usage=usage,
            instance=self._instance,
        )
        self._addresses = AddressWatch(
            node,
            pools=(pool, self._renewal_pool),
            contact=self._contact,
            notify=partial(notify_supervisor, paths.supervisor_socket),
            reconnect=self._sessions.reconnect,
        )
        if relay is not None:
            relay.direct_address = self._addresses.direct_address
        self._trust = TrustFollower(
            self._credentials,
            sync=self._sessions.sync_trust,
            reconnect=self._sessions.reconnect,
            entropy=SYSTEM_ENTROPY,
        )
        self._left_behind = LeftBehindCheck(
            certificates=self._credentials.certificates, managers=lambda: pool.addresses, clock=SYSTEM_CLOCK
        )
        self._stored_logs = None if runtime_channel is None else StoredLogs(runtime_channel, pool, paths.log_archive)
        self._logs = LogPublisher(
            pool=pool,
            runtime=runtime,
            tasks=agent,
            has_contact=self._contact.connected,
            relay=relay,
            paths=paths,
            stored=self._stored_logs,
        )
        self._session_id = ""
        self._has_reported_session = False
        self._has_logged_remedy = False

    @property
    def has_other_managers(self) -> bool:
        return self._addresses.has_other_managers

    @property
    def heartbeat_period_seconds(self) -> float:
        """0 until the first session."""
        return self._sessions.period_seconds

    async def connected(self) -> None:
        """Return once there is a session."""
        await self._contact.connected.wait()

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._agent.run(), name="agent")
                group.create_task(self._contact.run(self._report_problem), name="contact")
                group.create_task(self._addresses.run(), name="addresses")
                group.create_task(self._trust.run(), name="trust")
                group.create_task(self._sessions.run(), name="sessions")
                group.create_task(self._credentials.run(), name="credentials")
                group.create_task(self._logs.run(), name="logs")
                if self._stored_logs is not None:
                    group.create_task(self._stored_logs.run(), name="stored-logs")
        finally:
            await self._pool.close()
            await self._renewal_pool.close()

    async def send_description(self) -> None:
        """Send the node's current description, by opening a new session. Waits until the managers are reachable."""
        await self.connected()
        await self._sessions.reconnect()

    async def announce_leave(self, leave_raft: Callable[[], Awaitable[None]] | None = None) -> bool:
        """Notify the managers that this node is leaving, and return whether they were reached.

        The caller must remove its tasks.
        """
        was_connected = self._contact.connected.is_set()
        self._sessions.stop_reconnecting()
        await _notify_best_effort(self._sessions.withdraw())
        if leave_raft is not None:
            await _notify_best_effort(leave_raft())
        return await _notify_best_effort(self._sessions.send_leave(is_permanent=True)) and was_connected

    async def give_up_logs(self, *, hands_over: bool) -> None:
        """Erase the logs of the cluster that this node has left, after handing them to a manager if it can."""
        if self._stored_logs is not None:
            if hands_over:
                await self._stored_logs.hand_over()
            await self._stored_logs.erase()

    async def end_tasks(self) -> None:
        """Stop this node's tasks, then notify the managers, which start replacements: no task ever runs twice at once.

        The managers see a single event, the loss of the node, which is no task's fault. If the tasks were reported one
        by one, each would count as a restart, and some replacements would be scheduled on this node.
        """
        self._reporter.mute()
        await _notify_best_effort(self._sessions.withdraw())
        await self._agent.end_tasks()
        self._sessions.stop_reconnecting()
        await _notify_best_effort(self._sessions.send_leave(is_permanent=False))

    async def pause(self) -> None:
        """Notify the managers that this daemon is about to restart, so that they reschedule no task meanwhile."""
        await _notify_best_effort(self._sessions.announce_restart())

    async def _on_session_message(self, message: dispatcher_pb2.SessionMessage) -> None:
        """Handle a session message: the list of managers, the trusted roots, a reboot request and the desired role."""
        self._trust.notice(message.root_ca_pem, is_report_due=bool(message.trust_due_version))
        if message.session_id != self._session_id:  # later on, the pool may have moved on to another manager
            self._session_id = message.session_id
            await self._addresses.set_observed(message.observed_addr, manager=self._pool.address)
        if managers := tuple(ManagerAddress(manager.node_id, manager.addr) for manager in message.managers):
            managers = self._addresses.set_managers(managers)
            await self._listener.managers_listed(managers)
        if not self._has_reported_session:
            self._has_reported_session = True
            await self._listener.first_session_opened()
        if message.reboot.id and message.reboot.instance_id == self._instance.id:
            self._on_reboot_request(message.reboot.id)
        if message.desired_role and self._stored_logs is not None:
            self._stored_logs.set_role(Role(message.desired_role))
        if message.desired_role:
            self._on_desired_role(RoleState(Role(message.desired_role), message.promotions))

    async def _report_problem(self, problem: SwarmError | None) -> None:
        if problem is not None and problem.reason == Reason.NODE_REMOVED:
            self._on_removed()
        if problem is None:
            self._has_logged_remedy = False
        elif isinstance(problem, Unreachable) and sys.platform != "win32":  # Windows has no `node update self`
            remedy = f"{problem.remedy} {moved_managers_remedy(self._node)}".strip()
            problem = Unreachable(problem.message, remedy=remedy, reason=problem.reason)
            if not self._has_logged_remedy:
                self._has_logged_remedy = True
                log.warning("the managers are still unreachable", remedy=remedy)
        await self._listener.problem_changed(await self._left_behind.explain(problem) if problem is not None else None)


async def _notify_best_effort(notification: Awaitable[None]) -> bool:
    """Notify the managers before shutting down; only log, and return False, if they are unreachable."""
    try:
        await notification
    except (SwarmError, TimeoutError) as error:
        log.warning("failed to notify the managers", reason=str(error))
        return False
    return True
