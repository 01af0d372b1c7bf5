"""Gather all facts: query this node's pyswarmd if it runs, and probe the given managers or the node's own."""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.local.runtime import runtime_channel
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.monitoring.alerts import list_alerts
from pyswarm.cli.client.monitoring.notifications import NotificationsClient
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.nodes.node_loss import single_points
from pyswarm.cli.client.storage.backup_overview import read_backup_overview
from pyswarm.cli.doctor.conditions import list_nodes, other_nodes_conditions, probe_node
from pyswarm.cli.doctor.facts import AppArmorFacts, Facts, ManagerProbe, Node, Pool, StoredNodeStatus
from pyswarm.cli.doctor.probe_machine import probe_machine
from pyswarm.cli.doctor.probe_manager import RESPONSE_TIMEOUT_SECONDS, probe_manager
from pyswarm.cli.library.path_checks.facts import MovedManager
from pyswarm.cli.library.path_checks.moved_managers import probe_moved_managers
from pyswarm.cli.library.path_checks.probe_paths import probe_paths
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.node.advertising import direct_manager_addresses
from pyswarm.common.node.node_record import NodeRecord, read_node_record
from pyswarm.common.node.probes.apparmor import HostAppArmor, find_obstacle
from pyswarm.common.node.probes.drbd_support import sync_volume_refusal
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.common.rules.network.site_ranges import hidden_range_problems
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES
from pyswarm.common.rules.silent_nodes import describe_silent_nodes
from pyswarm.common.rules.storage.pool_space import pool_usage
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import FailedPrecondition, NoLeader, NotFound, PermissionDenied, Problem, SwarmError
from pyswarm.proto.model import objects
from pyswarm.proto.model.conditions import RESTART_REQUIRED, NodeCondition
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE, UNCONFINED
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.paths import API_PORT, LAYERS_PORT, RAFT_PORT, NodePaths
from pyswarm.proto.v1 import dispatcher_pb2, dispatcher_pb2_grpc, volume_jobs_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.alerts_pb2 import ListAlertsResponse

T = TypeVar("T")


async def gather_facts(
    settings: Settings,
    remotes: Sequence[str],
    *,
    data_path_port: int | None,
    manager_port: int | None,
    raft_port: int | None,
) -> Facts:
    """`remotes` are the managers to probe, as HOST:PORT. They default to the node's own managers."""
    # This comes first, so that the probes' own sockets are not reported as ports in use.
    machine = probe_machine(settings.paths)
    record, node = await _node(settings)
    if machine.is_root:
        node = await _with_probed_conditions(settings, node)
    # This is empty unless the node is a manager that answers.
    cluster_nodes = await list_nodes(settings) if record is not None and record.is_manager else ()

    facts = Facts(
        machine=machine,
        node=replace(node, port=manager_port or node.port),
        data_path_port=data_path_port or _data_path_port_of(node),
        raft_port=raft_port or (RAFT_PORT if record is None else record.raft_port),
        layers_port=LAYERS_PORT,
    )
    facts = await _with_network_facts(settings, facts, record, remotes, cluster_nodes)
    if record is not None and cluster_nodes:
        facts = _with_peer_facts(facts, cluster_nodes, record.node_id)
        facts = await _with_cluster_facts(settings, facts, cluster_nodes)
    if machine.is_root:
        facts = await _with_runtime_facts(settings, facts)
    return facts


async def _with_probed_conditions(settings: Settings, node: Node) -> Node:
    has_runtime = (node.daemons or {}).get("pyswarm-runtime", False)
    conditions = await probe_node(settings.paths, has_runtime=has_runtime)
    return replace(node, conditions=node.conditions + conditions)


def _data_path_port_of(node: Node) -> int:
    stored_port = node.stored_status.data_path_port if node.stored_status else 0
    return stored_port or DEFAULT_DATA_PATH_PORT


async def _with_network_facts(
    settings: Settings,
    facts: Facts,
    record: NodeRecord | None,
    remotes: Sequence[str],
    cluster_nodes: Sequence[objects.Node],
) -> Facts:
    """Probe the managers, and have the leader check the paths to the other nodes."""
    status = facts.node.stored_status
    is_ready = status is not None and status.state == "ready"

    moved_managers = await probe_moved_managers(record) if is_ready else ()
    if record is not None and not remotes:
        remotes = _other_managers(record, moved_managers)
    manager_probes = await _probe_managers(facts, remotes, cluster_nodes)

    # After the probes above: its datagrams would use up the ICMP replies that those depend on.
    paths = None
    can_check_paths = is_ready and not moved_managers and not facts.node.engine_address
    if status is not None and can_check_paths:
        paths = await probe_paths(settings.paths, [status.manager])

    return replace(facts, moved_managers=moved_managers, manager_probes=manager_probes, paths=paths)


def _other_managers(record: NodeRecord, moved_managers: Sequence[MovedManager]) -> list[str]:
    """Return the address of each manager but this node. For one that has moved, it is the address that works."""
    working_addresses = {manager.node_id: manager.working for manager in moved_managers}
    others = (manager for manager in record.managers if manager.node_id != record.node_id)
    return list(dict.fromkeys(working_addresses.get(manager.node_id, manager.addr) for manager in others))


async def _probe_managers(
    facts: Facts, remotes: Sequence[str], cluster_nodes: Sequence[objects.Node]
) -> tuple[ManagerProbe, ...]:
    # Only a manager can look up the others' Raft ports. Any other machine assumes that they equal its own, except for
    # a worker, which does not use them.
    statuses = [peer.manager_status for peer in cluster_nodes if peer.manager_status is not None]
    raft_ports = {status.addr: status.raft_port or RAFT_PORT for status in statuses}
    assumed_port = None if facts.node.role == "worker" else facts.raft_port

    probes = (
        probe_manager(remote, data_path_port=facts.data_path_port, raft_port=raft_ports.get(remote, assumed_port))
        for remote in remotes
    )
    return tuple(await asyncio.gather(*probes))


def _with_peer_facts(facts: Facts, cluster_nodes: Sequence[objects.Node], own_node_id: str) -> Facts:
    native_nodes = (peer for peer in cluster_nodes if not peer.description.runtime)
    without_btrfs = (peer for peer in native_nodes if CLUSTER_VOLUMES not in peer.description.features)
    return replace(
        facts,
        peer_conditions=other_nodes_conditions(cluster_nodes, own_node_id),
        silent_nodes=describe_silent_nodes(cluster_nodes),
        manager_count=sum(peer.manager_status is not None for peer in cluster_nodes),
        nodes_without_btrfs=tuple(map(node_name, without_btrfs)),
    )


async def _with_cluster_facts(settings: Settings, facts: Facts, cluster_nodes: Sequence[objects.Node]) -> Facts:
    """Ask the local manager about the cluster."""
    alerts, alerts_error = await _alerts(settings)
    backups = await _read(settings, lambda client: read_backup_overview(client, with_targets=True))
    overview = await _read(settings, lambda client: RoutesClient(client.channel).routes())
    hidden_ranges = await _read(settings, lambda client: _hidden_ranges(client, cluster_nodes))
    facts = replace(
        facts,
        alerts=alerts,
        alerts_error=alerts_error,
        backups=backups or BackupOverview(),
        routes=tuple(report.route for report in overview.routes) if overview else (),
        hidden_ranges=hidden_ranges or (),
    )
    if alerts is None:
        return facts  # `alerts_error` reports why, so no further request is tried

    destinations = await _read(settings, lambda client: NotificationsClient(client.channel).destinations())
    return replace(facts, destinations=destinations, single_points=await _single_points(settings))


async def _with_runtime_facts(settings: Settings, facts: Facts) -> Facts:
    """Needs root."""
    pool = await _pool(settings)
    apparmor = None if facts.node.engine_address else await probe_apparmor(settings, HostAppArmor())
    return replace(facts, pool=pool, apparmor=apparmor)


async def _hidden_ranges(client: ControlClient, nodes: Sequence[objects.Node]) -> tuple[Problem, ...]:
    stored = await NetworksClient.beside(client).networks()
    cluster = await client.cluster(with_tokens=False)
    return tuple(Problem(*texts) for texts in hidden_range_problems(stored.networks, nodes, cluster.spec))


async def _pool(settings: Settings) -> Pool:
    try:
        async with runtime_channel(settings) as channel:
            stub = service_stub(channel, volume_jobs_pb2, "VolumeData")
            report = await stub.InspectPool(volume_jobs_pb2.InspectPoolRequest(), timeout=RESPONSE_TIMEOUT_SECONDS)
    except SwarmError:
        return Pool()  # the check of this node's daemons reports why
    refusal = sync_volume_refusal() if any(volume.device.id for volume in report.volumes) else ""
    return Pool(len(report.volumes), report.error, shutil.which("btrfs") is not None, pool_usage(report), refusal)


async def _read(settings: Settings, request: Callable[[ControlClient], Awaitable[T]]) -> T | None:
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_SECONDS), connect(settings) as client:
            return await request(client)
    except (SwarmError, TimeoutError):
        return None  # the checks of this node's daemons and of its managers report why


async def _alerts(settings: Settings) -> tuple[ListAlertsResponse | None, Problem | None]:
    try:
        async with connect(settings) as client:
            return await list_alerts(client.channel), None
    except SwarmError as error:
        return None, _problem(error)


async def _single_points(settings: Settings) -> NodeLossReport | Problem:
    try:
        async with connect(settings) as client:
            return await single_points(client)
    except SwarmError as error:
        return _problem(error)


async def _node(settings: Settings) -> tuple[NodeRecord | None, Node]:
    node = Node(port=API_PORT)
    if os.geteuid() != 0:
        return None, node
    try:
        record = read_node_record(settings.paths.node_file)
    except FailedPrecondition as error:
        return None, replace(node, problems=(_problem(error),))
    node = await _with_daemons(settings, node)
    if record is None:
        return None, node
    node = replace(
        node,
        role=record.role,
        port=record.port,
        advertise_addr=record.advertise_addr,
        engine_address=record.engine_address,
        is_behind_nat=record.is_behind_nat,
    )

    addresses = (*direct_manager_addresses(record), *record.manager_hints)
    results = await asyncio.gather(*(_stored_status(settings.paths, address) for address in addresses))
    node_status = next((result for result in results if isinstance(result, StoredNodeStatus)), None)
    refusals = [result for result in results if isinstance(result, Problem)] if node_status is None else []
    # Prefer the problem that the worker reported to pyswarmd, which is usually the same error.
    return record, replace(node, stored_status=node_status, problems=node.problems or tuple(refusals[:1]))


async def _with_daemons(settings: Settings, node: Node) -> Node:
    try:
        status = await ask(settings, "status", timeout_seconds=RESPONSE_TIMEOUT_SECONDS)
    except SwarmError:
        return node

    daemons = status.get("daemons") or ()
    daemon_problems = _daemon_problems(settings.paths, daemons)
    trouble = status.get("trouble") or {}
    if trouble.get("message"):
        daemon_problems.append(Problem(trouble["message"], trouble["remedy"]))

    restart = status.get("restart")
    return replace(
        node,
        conditions=(NodeCondition(RESTART_REQUIRED, restart["message"], restart["remedy"]),) if restart else (),
        daemons={entry["name"]: entry["running"] for entry in daemons},
        is_locked=bool(status.get("locked")),
        problems=tuple(daemon_problems),
    )


def _daemon_problems(paths: NodePaths, daemons: Sequence[Mapping[str, Any]]) -> list[Problem]:
    """Return what the daemons report themselves, and then a problem for each other one that does not respond."""
    reported = []
    unresponsive = []
    for daemon in daemons:
        if daemon.get("says"):
            reported.append(Problem.from_output(daemon["says"]))
        elif daemon["running"] and not daemon.get("responding", True):
            message = daemon.get("reason") or f"{daemon['name']} does not respond"
            unresponsive.append(Problem(message, f"pyswarmd restarts it. See {paths.logs / daemon['name']}.log."))
    return reported + unresponsive


async def _stored_status(paths: NodePaths, manager: str) -> StoredNodeStatus | Problem | None:
    """Return None if the manager is unreachable, which its probe reports."""
    try:
        credentials = channel_credentials(paths.certificates)
    except FailedPrecondition as error:
        return _problem(error)
    try:
        async with open_channel(manager, credentials) as channel:
            response = await dispatcher_pb2_grpc.DispatcherStub(channel).GetOwnNode(
                dispatcher_pb2.GetOwnNodeRequest(), timeout=RESPONSE_TIMEOUT_SECONDS
            )
    except (NoLeader, NotFound, PermissionDenied) as error:
        return _problem(error)
    except SwarmError:
        return None
    return StoredNodeStatus(
        state=NodeState(response.status.state).name.lower(),
        manager=manager,
        data_path_port=response.data_path_port,
        problems=tuple(Problem(item.what, item.remedy) for item in response.status.network_troubles),
        lacks=response.description.data_path.lacks,
        conditions=tuple(from_message(item, NodeCondition) for item in response.status.conditions),
    )


def _problem(error: SwarmError) -> Problem:
    return Problem(error.message, error.remedy or "")


async def probe_apparmor(settings: Settings, host: HostAppArmor) -> AppArmorFacts | None:
    """Return None if AppArmor is off. Needs root."""
    if not host.is_enabled():
        return None
    loaded = host.loaded_profiles()
    has_host_profiles = bool((loaded or frozenset()) - {DEFAULT_APPARMOR_PROFILE})
    try:
        async with runtime_channel(settings) as channel:
            stub = service_stub(channel, pb, "Runtime")
            version = await stub.GetVersion(pb.GetVersionRequest(), timeout=RESPONSE_TIMEOUT_SECONDS)
            listing = await stub.ListContainers(pb.ListContainersRequest(), timeout=RESPONSE_TIMEOUT_SECONDS)
    except SwarmError:
        # The machine is not a node yet, or the check of its daemons reports why the runtime does not answer.
        obstacle = find_obstacle(loaded=loaded, has_parser=host.parser() is not None, daemon_profile="")
        return AppArmorFacts(obstacle, has_host_profiles)
    if not version.apparmor.default_profile:
        return AppArmorFacts(Problem(version.apparmor.reason, version.apparmor.remedy), has_host_profiles)
    names = (item.config.name or item.id for item in listing.containers if _lacks_profile(item, host))
    return AppArmorFacts(None, has_host_profiles, tuple(sorted(names)))


def _lacks_profile(container: pb.Container, host: HostAppArmor) -> bool:
    confinement = container.config.confinement
    if not container.pid or confinement.privileged or confinement.apparmor == UNCONFINED:
        return False
    if (label := host.label_of(container.pid)) is None:
        return False
    # A named profile may pass the process on to another one; the default profile never does.
    is_default = confinement.apparmor in ("", DEFAULT_APPARMOR_PROFILE)
    return DEFAULT_APPARMOR_PROFILE not in label if is_default else label == UNCONFINED
