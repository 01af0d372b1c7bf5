"""The components that a native node runs while it is in a cluster: the agent on pyswarm's runtime and network, role
changes, image peers, volume jobs, usage samples and relayed streams. The connection to the managers is in
`cluster_member.py`.

`main.py` starts them at `init` and `join`, and stops them at `leave`.
"""

import asyncio
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter

from msgspec.structs import replace

from pyswarm.common import log as logging
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.node.data_root import has_pool_files
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.rpc.client import ManagerPool, open_unix_channel
from pyswarm.common.rules.node_support.agent_features import with_runtime_support
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import raft_pb2, raft_pb2_grpc
from pyswarm.proto.v1.usage_pb2 import RestartingContainer
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.describe import declared_node_of, describe_node
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.relay.dialer import BuildSupport, RelayDialer
from pyswarm.worker.agent.role import NodeRole, RoleState
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.agent.usage.sampler import UsageSampler
from pyswarm.worker.agent.usage.task_sampler import TaskSampler
from pyswarm.worker.cluster_member import ClusterMember, SupervisorListener, manager_pool
from pyswarm.worker.conditions.exits import report_exits
from pyswarm.worker.conditions.monitor import ConditionMonitor
from pyswarm.worker.conditions.probes import NodeProbes
from pyswarm.worker.floating.assigned import AssignedFloatingAddress
from pyswarm.worker.image_peers.distribution import ImageDistribution, hold_image
from pyswarm.worker.network.host import nat64
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.network.node.describe import address_changes, data_path_of
from pyswarm.worker.peer_listener import PeerListener
from pyswarm.worker.reboots.runner import RebootRunner
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.standalone.subsystem import StandaloneSubsystem
from pyswarm.worker.volumes.kept import KeptVolumes
from pyswarm.worker.volumes.node_jobs import NodeVolumeJobs
from pyswarm.worker.volumes.task_volumes import TaskVolumes

log = logging.get_logger(__name__)

LEAVE_GROUP_SECONDS = 15.0
"""How long a leaving manager tries to get removed from the Raft group."""
_RUNTIME_WAIT_SECONDS = 0.5
"""How long the first session waits for the runtime's features. If they come later, the session is opened again."""


async def create_member(
    paths: NodePaths, node: NodeRecord, settings: NodeSettings, runtime: RuntimeClient, standalone: StandaloneSubsystem
) -> "NativeMember":
    """Return this node's cluster components, ready to run."""
    data_path = data_path_of(paths, node)
    pool = manager_pool(paths, node)
    network = await standalone.networks.enter_cluster(data_path, pool)
    return NativeMember(
        paths,
        node,
        settings,
        runtime=runtime,
        data_path=data_path,
        pool=pool,
        network=network,
        restarting_containers=standalone.restarting_containers,
    )


class NativeMember:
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
        restarting_containers: Callable[[], Sequence[RestartingContainer]],
    ) -> None:
        self._paths = paths
        self._node = node
        declared = declared_node_of(settings, paths.root)
        self._declared = declared._replace(engine_labels={**dict(node.labels), **declared.engine_labels})
        self._data_path = data_path
        self._has_new_keys = network.key_rotation.has_new_keys
        self._runtime = runtime
        self._runtime_lacks: frozenset[str] | None = None
        self._is_description_stale = asyncio.Event()
        self._role = NodeRole(
            RoleState(Role.MANAGER if node.is_manager else Role.WORKER, node.promotions),
            apply=self._apply_role,
            entropy=SYSTEM_ENTROPY,
        )
        self._pool = pool
        self._reboots = RebootRunner(paths, settings)
        self._reporter = Reporter()
        self._journal = Journal(paths.worker / "tasks")
        listener = PeerListener(paths.certificates, node)
        self._layers = ImageDistribution(paths, settings, runtime=runtime.channel, listener=listener)
        self._volume_jobs = NodeVolumeJobs(
            runtime=runtime.channel,
            listener=listener,
            paths=paths,
            managers=pool,
            pull_image=lambda image: self._agent.images.for_task(image),
        )
        if settings.volumes_pool or has_pool_files(paths.runtime):
            self._volume_jobs.start_pool_reports()
        required_volumes = RequiredVolumes(paths)
        self._floating = AssignedFloatingAddress(paths)
        self._agent: Agent = Agent(
            runtime=runtime,
            network=network,
            secrets=SecretFiles(paths.run / "secrets"),
            volumes=KeptVolumes(paths.kept_volumes_file, required_volumes),
            affected_service=required_volumes.affected_service,
            has_volume=required_volumes.exists,
            paths=paths,
            stop_order_file=paths.stop_order_file,
            task_volumes=TaskVolumes(paths.task_volumes),
            journal=self._journal,
            reporter=self._reporter,
            clock=SYSTEM_CLOCK,
            node_id=node.node_id,
            node=self._describe_with(data_path),
            layers=self._layers,
            volume_jobs=self._volume_jobs.assigned,
            floating=self._floating,
            on_cluster_mount=self._volume_jobs.start_pool_reports,
        )
        probes = NodeProbes(
            paths,
            cgroup_parent=settings.cgroup_parent,
            ping_runtime=self._read_runtime_version,
            network_conditions=network.conditions,
        )
        self._monitor = ConditionMonitor(probes.all())
        self._usage = UsageSampler(
            tasks=TaskSampler(self._agent.running_containers, runtime.stats),
            data_directory=paths.runtime,
            heartbeat_period_seconds=lambda: self._member.heartbeat_period_seconds,
            supervisor_socket=paths.supervisor_socket,
            restarting_containers=restarting_containers,
            get_kept_files=partial(runtime.alerting_kept_files, paths.kept_files),
        )
        self._relay = RelayDialer(
            paths.certificates,
            runtime=runtime.channel,
            allows_privileged=declared.allowance.privileged,
            client_attached=self._agent.client_attached,
            builds=BuildSupport(paths.worker_socket, self._layers.fetch_base_image),
        )
        self._member: ClusterMember = ClusterMember(
            paths,
            node,
            runtime_channel=runtime.channel,
            pool=pool,
            agent=self._agent,
            reporter=self._reporter,
            runtime=runtime,
            listener=SupervisorListener(paths.supervisor_socket),
            on_desired_role=self._role.set_desired,
            on_reboot_request=self._reboots.request,
            relay=self._relay,
            describe=self._describe,
            conditions=self._monitor.conditions,
            problems=network.problems,
            floating=lambda: self._floating.status,
            on_removed=self._floating.withdraw,
            layers_port=self._layers.port,
            usage=self._usage.latest,
        )

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            with suppress(SwarmError, TimeoutError):  # the condition monitor asks again, and reports a failure
                await asyncio.wait_for(self._read_runtime_version(wait_for_ready=True), _RUNTIME_WAIT_SECONDS)
            async with asyncio.TaskGroup() as group:
                floating = self._floating.run(
                    hook=self._declared.settings.floating_address_hook,
                    data_address=self._data_path.local_address or self._data_path.address,
                    conditions=self._monitor.conditions,
                    network_started=self._agent.resumed,
                )
                group.create_task(floating, name="floating-address")
                group.create_task(self._member.run(), name="cluster-member")
                group.create_task(self._relay.run(), name="relay")
                group.create_task(self._role.run(), name="role")
                group.create_task(self._monitor.run(), name="conditions")
                group.create_task(self._usage.run(), name="usage")
                group.create_task(self._follow_local_address(), name="local-address")
                group.create_task(self._follow_description(), name="description")
                group.create_task(self._announce_new_keys(), name="wireguard-keys")
                group.create_task(self._reboots.run(self._member.send_description), name="reboots")
                exits = report_exits(self._journal, self._reporter, self._paths.containers, self._monitor.conditions)
                group.create_task(exits, name="report-exits")
                hold = partial(
                    hold_image,
                    ensure_image=self._agent.images.ensure,
                    claim_room=self._layers.room_for_spare,
                    pool=self._pool,
                )
                group.create_task(self._layers.run(hold), name="layers")
                group.create_task(self._volume_jobs.run(), name="volume-jobs")
        finally:
            self._journal.close()

    async def leave(self) -> None:
        """Leave the cluster: notify the managers if they are reachable, and clean up locally in any case."""
        self._floating.leave()
        has_contact = await self._member.announce_leave(self._leave_raft)
        await self._volume_jobs.leave()
        await self._agent.remove_everything()
        await self._member.give_up_logs(hands_over=has_contact and self._member.has_other_managers)

    async def end_tasks(self) -> None:
        self._volume_jobs.begin_shutdown()
        await self._member.end_tasks()
        await self._volume_jobs.serve_last_rounds()

    async def pause(self) -> None:
        await self._member.pause()

    async def _follow_local_address(self) -> None:
        async for _ in address_changes(self._node, self._data_path):
            self._check_data_path()

    async def _announce_new_keys(self) -> None:
        while True:
            await self._has_new_keys.wait()
            self._has_new_keys.clear()
            self._is_description_stale.set()

    async def _read_runtime_version(self, *, wait_for_ready: bool | None = None) -> None:
        lacks = frozenset((await self._runtime.version(wait_for_ready=wait_for_ready)).lacks)
        if lacks != self._runtime_lacks:
            self._runtime_lacks = lacks
            self._is_description_stale.set()

    async def _follow_description(self) -> None:
        """Describe the node again if its runtime has started late or was replaced, or if it has new keys."""
        while True:
            await self._is_description_stale.wait()
            await self._member.connected()
            if self._is_description_stale.is_set():
                self._is_description_stale.clear()
                await self._member.send_description()

    def _describe(self) -> NodeDescription:
        """Describe the node for a new session."""
        self._is_description_stale.clear()
        description = self._describe_with(self._check_data_path())
        features = with_runtime_support(description.features, self._runtime_lacks)
        return self._reboots.describe(replace(description, features=features))

    def _check_data_path(self) -> DataPath:
        """Return the current data path. If its address or MTU has changed, restart to rebuild the tunnels."""
        current = data_path_of(self._paths, self._node)
        tunnel_settings = attrgetter("address", "local_address", "mtu")
        if current.address and tunnel_settings(current) != tunnel_settings(self._data_path):
            log.warning("the node's data path has changed: restarting", address=current.address, mtu=current.mtu)
            signal.raise_signal(signal.SIGTERM)
        return current if current.address else self._data_path

    def _describe_with(self, data_path: DataPath) -> NodeDescription:
        publishes_ipv6 = self._declared.settings.publish_ipv6 and nat64.is_available()
        return describe_node(self._declared, data_path, publishes_ipv6=publishes_ipv6)

    async def _leave_raft(self) -> None:
        """Leave the Raft group via the local manager, which has the certificate. A locked manager does not respond."""
        if not self._role.may_be_manager:
            return
        request = raft_pb2.RaftLeaveRequest(node_id=self._node.node_id)
        async with asyncio.timeout(LEAVE_GROUP_SECONDS), open_unix_channel(self._paths.manager_socket) as channel:
            while self._member.has_other_managers:
                try:
                    await raft_pb2_grpc.RaftMembershipStub(channel).Leave(request, timeout=5)
                    return
                except FailedPrecondition as error:
                    # This node was the leader and has transferred leadership; the new leader handles the retry.
                    log.info("leaving the managers", reason=error.message)
                    await asyncio.sleep(0.5)

    async def _apply_role(self, state: RoleState) -> bool:
        """Ask pyswarmd to start the manager, which obtains its certificate, or stop it and remove the certificate."""
        request = {"op": "role", "role": state.role.name.lower(), "promotions": state.promotions}
        response = await notify_supervisor(self._paths.supervisor_socket, request)
        return response is not None and response["ok"]
