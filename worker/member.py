"""The worker components that run while the node is in a cluster: agent, session, credentials, role and logs.

`main.py` starts them at `init` and `join`, and stops them at `leave`.
"""

import asyncio
import signal
from collections.abc import Awaitable
from functools import partial
from typing import Any

from pyswarm.common import log as logging
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.node.instance import Instance
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.pki.trust_follower import TrustFollower
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.rpc.client import ManagerPool, open_unix_channel
from pyswarm.proto.rpc.tls import channel_credentials
from pyswarm.proto.v1 import dispatcher_pb2, raft_pb2, raft_pb2_grpc
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.credentials import Credentials
from pyswarm.worker.agent.describe import declared_in, describe_node
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions
from pyswarm.worker.agent.left_behind import LeftBehindCheck
from pyswarm.worker.agent.logs import LogPublisher
from pyswarm.worker.agent.relay.dialer import RelayDialer
from pyswarm.worker.agent.role import NodeRole, RoleState
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.agent.usage.sampler import UsageSampler
from pyswarm.worker.conditions.exits import report_exits
from pyswarm.worker.conditions.monitor import ConditionMonitor
from pyswarm.worker.conditions.probes import NodeProbes
from pyswarm.worker.image_peers.distribution import ImageDistribution, hold_image
from pyswarm.worker.network.datapath.describe import data_path_of
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.volumes.kept import KeptVolumes

log = logging.get_logger(__name__)

LEAVE_GROUP_SECONDS = 15.0
"""How long a leaving manager tries to get removed from the Raft group."""


async def create_member(
    paths: NodePaths, node: NodeRecord, settings: NodeSettings, runtime: RuntimeClient, networks: StandaloneNetworks
) -> "ClusterMember":
    """Return this node's cluster components, ready to run."""
    data_path = _detect_data_path(paths, node)
    pool = ManagerPool([manager.addr for manager in node.managers], lambda: channel_credentials(paths.certificates))
    network = await networks.enter_cluster(data_path, pool)
    return ClusterMember(paths, node, settings, runtime=runtime, data_path=data_path, pool=pool, network=network)


def _detect_data_path(paths: NodePaths, node: NodeRecord) -> DataPath:
    # A route to a local address has that address as its source; the advertised one may be a router's, though.
    towards = node.advertise_addr or (node.managers[0].addr if node.managers else "")
    return data_path_of(paths, address=node.data_path_addr, towards=towards)


class ClusterMember:
    """Closes `pool` when it ends. `runtime` and `network` outlive it."""

    def __init__(
        self,
        paths: NodePaths,
        node: NodeRecord,
        settings: NodeSettings,
        *,
        runtime: RuntimeClient,
        data_path: DataPath,
        pool: ManagerPool,
        network: Networks,
    ) -> None:
        self._paths = paths
        self._node = node
        declared = declared_in(settings, paths.root)
        self._declared = declared._replace(engine_labels={**dict(node.labels), **declared.engine_labels})
        self._data_path = data_path
        self._role = NodeRole(
            RoleState(Role.MANAGER if node.is_manager else Role.WORKER, node.promotions),
            apply=self._apply_role,
            entropy=SYSTEM_ENTROPY,
        )
        self._pool = pool
        self._contact = Contact()
        self._runtime = runtime
        self._network = network
        self._reporter = Reporter()
        self._journal = Journal(paths.worker / "tasks")
        self._layers = ImageDistribution(paths, node, settings, runtime=runtime.channel)
        self._agent = Agent(
            runtime=self._runtime,
            network=self._network,
            secrets=SecretFiles(paths.run / "secrets"),
            volumes=KeptVolumes(paths.kept_volumes_file),
            journal=self._journal,
            reporter=self._reporter,
            clock=SYSTEM_CLOCK,
            node_id=node.node_id,
            node=describe_node(self._declared),
            layers=self._layers,
        )
        # A separate pool: a renewal drops its channel, which must not end the current session.
        self._renewal_pool = ManagerPool(self._pool.addresses, lambda: channel_credentials(paths.certificates))
        self._credentials = Credentials(
            paths.certificates,
            pool=self._renewal_pool,
            contact=self._contact,
            clock=SYSTEM_CLOCK,
            entropy=SYSTEM_ENTROPY,
        )
        probes = NodeProbes(
            paths,
            cgroup_parent=settings.cgroup_parent,
            ping_runtime=runtime.version,
            network_conditions=network.conditions,
        )
        self._monitor = ConditionMonitor(probes.all())
        self._usage = UsageSampler(
            containers=self._agent.running_containers,
            get_stats=runtime.stats,
            data_directory=paths.runtime,
            heartbeat_period_seconds=lambda: self._sessions.period_seconds,
        )
        self._sessions: Sessions = Sessions(
            pool=self._pool,
            agent=self._agent,
            reporter=self._reporter,
            entropy=SYSTEM_ENTROPY,
            describe=self._describe,
            addr=node.advertise_addr,
            on_message=self._on_session_message,
            contact=self._contact,
            wait_until_ready=self._credentials.until_valid,
            problems=self._network.problems,
            layers_port=self._layers.port,
            conditions=self._monitor.conditions,
            usage=self._usage.latest,
            instance=Instance(paths),
        )
        self._trust = TrustFollower(
            self._credentials,
            sync=self._sessions.sync_trust,
            reconnect=self._sessions.reconnect,
            entropy=SYSTEM_ENTROPY,
        )
        self._left_behind = LeftBehindCheck(
            certificates=self._credentials.certificates, managers=lambda: self._pool.addresses, clock=SYSTEM_CLOCK
        )
        self._relay = RelayDialer(
            paths.certificates, runtime=runtime.channel, allows_privileged=declared.allowance.privileged
        )
        self._logs = LogPublisher(
            pool=self._pool, runtime=self._runtime, has_contact=self._contact.connected, relay=self._relay
        )
        self._has_reported_session = False

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._agent.run(), name="agent")
                group.create_task(self._contact.run(self._report_problem), name="contact")
                group.create_task(self._trust.run(), name="trust")
                group.create_task(self._sessions.run(), name="sessions")
                group.create_task(self._credentials.run(), name="credentials")
                group.create_task(self._logs.run(), name="logs")
                group.create_task(self._relay.run(), name="relay")
                group.create_task(self._role.run(), name="role")
                group.create_task(self._monitor.run(), name="conditions")
                group.create_task(self._usage.run(), name="usage")
                exits = report_exits(self._journal, self._reporter, self._paths.containers, self._monitor.conditions)
                group.create_task(exits, name="report-exits")
                hold = partial(hold_image, ensure_image=self._agent.images.ensure, pool=self._pool)
                group.create_task(self._layers.run(hold), name="layers")
        finally:
            self._journal.close()
            await self._pool.close()
            await self._renewal_pool.close()

    async def leave(self) -> None:
        """Take this node out of its cluster as far as managers can be reached, and clean up here in any case."""
        self._sessions.stop_reconnecting()
        await _notify_best_effort(self._sessions.withdraw())
        if self._role.may_be_manager:
            await _notify_best_effort(self._leave_group())
        await _notify_best_effort(self._sessions.send_leave(for_good=True))
        await self._agent.remove_everything()

    async def end_tasks(self) -> None:
        """Stop this node's tasks, then notify the managers, which start replacements: no task ever runs twice at once.

        The managers see a single event, the loss of the node, which is no task's fault. If the tasks were reported one
        by one, each would count as a restart, and some replacements would be scheduled on this node.
        """
        self._reporter.mute()
        await _notify_best_effort(self._sessions.withdraw())
        await self._agent.end_tasks()
        self._sessions.stop_reconnecting()
        await _notify_best_effort(self._sessions.send_leave(for_good=False))

    async def pause(self) -> None:
        """Notify the managers that this daemon is about to restart, so that they reschedule no task meanwhile."""
        await _notify_best_effort(self._sessions.announce_restart())

    def _describe(self) -> NodeDescription:
        """Describe the node for a new session. If its address has changed, restart: the next worker moves
        the tunnels.
        """
        current = _detect_data_path(self._paths, self._node)
        if current.address and (current.address, current.mtu) != (self._data_path.address, self._data_path.mtu):
            log.warning("the node's data path has changed: restarting", address=current.address, mtu=current.mtu)
            signal.raise_signal(signal.SIGTERM)
        return describe_node(self._declared, current if current.address else self._data_path)

    async def _leave_group(self) -> None:
        """Ask the local manager, which alone has a manager certificate. A locked manager does not respond."""
        request = raft_pb2.RaftLeaveRequest(node_id=self._node.node_id)
        async with asyncio.timeout(LEAVE_GROUP_SECONDS), open_unix_channel(self._paths.manager_socket) as channel:
            while len(self._pool.addresses) > 1:
                try:
                    await raft_pb2_grpc.RaftMembershipStub(channel).Leave(request, timeout=5)
                    return
                except FailedPrecondition as error:
                    # This node was the leader and has transferred leadership; the new leader handles the retry.
                    log.info("leaving the managers", reason=error.message)
                    await asyncio.sleep(0.5)

    async def _on_session_message(self, message: dispatcher_pb2.SessionMessage) -> None:
        """Handle a session message: the list of managers, the trusted roots and this node's desired role."""
        self._trust.notice(message.root_ca_pem, is_report_due=bool(message.trust_due_version))
        addresses = [manager.addr for manager in message.managers]
        if addresses:
            self._pool.update(addresses)
            self._renewal_pool.update(addresses)
            stored = [{"node_id": m.node_id, "addr": m.addr} for m in message.managers]
            await self._send_to_supervisor({"op": "managers", "managers": stored})
        if not self._has_reported_session:
            self._has_reported_session = True
            await self._send_to_supervisor({"op": "session"})
        if message.desired_role:
            self._role.set_desired(RoleState(Role(message.desired_role), message.promotions))

    async def _apply_role(self, state: RoleState) -> bool:
        """Have pyswarmd start the manager, which obtains its certificate, or stop it and remove the certificate."""
        request = {"op": "role", "role": state.role.name.lower(), "promotions": state.promotions}
        response = await self._send_to_supervisor(request)
        return response is not None and response["ok"]

    async def _report_problem(self, problem: SwarmError | None) -> None:
        cause = await self._left_behind.explain(problem) if problem is not None else None
        details = {"message": cause.message, "remedy": cause.remedy} if cause is not None else {}
        await self._send_to_supervisor({"op": "trouble", **details})

    async def _send_to_supervisor(self, request: dict[str, Any]) -> dict[str, Any] | None:
        return await notify_supervisor(self._paths.supervisor_socket, request)


async def _notify_best_effort(notification: Awaitable[None]) -> None:
    """Notify the managers before shutting down; only log if they are unreachable."""
    try:
        await notification
    except (SwarmError, TimeoutError) as error:
        log.warning("failed to notify the managers", reason=str(error))
