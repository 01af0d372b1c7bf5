"""Gather all facts: query this node's pyswarmd if it runs, and probe the given managers or the node's own."""

import asyncio
import os
from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.cli.client.joining import is_unknown_call
from pyswarm.cli.client.supervisor import ask
from pyswarm.cli.doctor.conditions import other_nodes_conditions, probe_node
from pyswarm.cli.doctor.facts import Facts, Node, Standing, Trouble
from pyswarm.cli.doctor.look_machine import look_at_machine
from pyswarm.cli.doctor.look_ways import ANSWER_SECONDS, look_at_way
from pyswarm.cli.settings import Settings
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import FailedPrecondition, NoLeader, NotFound, PermissionDenied, SwarmError
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.node_record import NodeRecord, read_node_record
from pyswarm.proto.paths import API_PORT, LAYERS_PORT, RAFT_PORT, NodePaths
from pyswarm.proto.rpc.client import open_channel
from pyswarm.proto.rpc.tls import channel_credentials
from pyswarm.proto.v1 import dispatcher_pb2, dispatcher_pb2_grpc


async def gather_facts(settings: Settings, remotes: Sequence[str], *, data_path_port: int | None) -> Facts:
    """`remotes` are HOST:PORT; without any, a node's own managers are tried."""
    # This comes first, so that the probes' own sockets are not reported as ports in use.
    machine = look_at_machine(settings.paths)
    record, node = await _node(settings)
    if machine.is_root:
        has_runtime = (node.daemons or {}).get("pyswarm-runtime", False)
        node = replace(node, conditions=await probe_node(settings.paths, has_runtime=has_runtime))
    others = await other_nodes_conditions(settings, record.node_id) if record is not None and record.is_manager else ()
    port = data_path_port or (node.standing and node.standing.data_path_port) or DEFAULT_DATA_PATH_PORT
    if record is not None and not remotes:
        remotes = [manager.addr for manager in record.managers if manager.node_id != record.node_id]
    ways = await asyncio.gather(
        *(look_at_way(remote, data_path_port=port, with_raft=node.role != "worker") for remote in remotes)
    )
    return Facts(
        machine=machine,
        node=node,
        data_path_port=port,
        raft_port=RAFT_PORT,
        layers_port=LAYERS_PORT,
        ways=tuple(ways),
        other_nodes=others,
    )


async def _node(settings: Settings) -> tuple[NodeRecord | None, Node]:
    node = Node(port=API_PORT)
    if os.geteuid() != 0:
        return None, node
    try:
        record = read_node_record(settings.paths.node_file)
    except FailedPrecondition as error:
        return None, replace(node, troubles=(_trouble(error),))
    node = await _with_daemons(settings, node)
    if record is None:
        return None, node
    node = replace(node, role=record.role, port=record.port, advertise_addr=record.advertise_addr)
    answers = await asyncio.gather(*(_standing(settings.paths, manager.addr) for manager in record.managers))
    standing = next((each for each in answers if isinstance(each, Standing)), None)
    refusals = [each for each in answers if isinstance(each, Trouble)] if standing is None else []
    # What the worker has reported to pyswarmd is usually the same error.
    return record, replace(node, standing=standing, troubles=node.troubles or tuple(refusals[:1]))


async def _with_daemons(settings: Settings, node: Node) -> Node:
    try:
        status = await ask(settings, "status", timeout_seconds=ANSWER_SECONDS)
    except SwarmError:
        return node
    daemons, trouble = status.get("daemons") or (), status.get("trouble") or {}
    troubles = [Trouble(*each["says"].partition("\n")[::2]) for each in daemons if each.get("says")]
    troubles += [
        Trouble(
            each.get("reason") or f"{each['name']} does not respond",
            f"pyswarmd restarts it. See {settings.paths.logs / each['name']}.log.",
        )
        for each in daemons
        if each["running"] and not each.get("responding", True) and not each.get("says")
    ]
    troubles += [Trouble(trouble["message"], trouble["remedy"])] if trouble.get("message") else []
    return replace(
        node,
        daemons={each["name"]: each["running"] for each in daemons},
        is_locked=bool(status.get("locked")),
        troubles=tuple(troubles),
    )


async def _standing(paths: NodePaths, manager: str) -> Standing | Trouble | None:
    """Return None if the manager is unreachable (its probe reports that) or too old to support the call."""
    try:
        credentials = channel_credentials(paths.certificates)
    except FailedPrecondition as error:
        return _trouble(error)
    try:
        async with open_channel(manager, credentials) as channel:
            told = await dispatcher_pb2_grpc.DispatcherStub(channel).GetOwnNode(
                dispatcher_pb2.GetOwnNodeRequest(), timeout=ANSWER_SECONDS
            )
    except (NoLeader, NotFound, PermissionDenied) as error:
        return None if is_unknown_call(error) else _trouble(error)
    except SwarmError:
        return None
    return Standing(
        state=NodeState(told.status.state).name.lower(),
        data_path_port=told.data_path_port,
        troubles=tuple(Trouble(each.what, each.remedy) for each in told.status.network_troubles),
        lacks=told.description.data_path.lacks,
        conditions=tuple(from_message(each, NodeCondition) for each in told.status.conditions),
    )


def _trouble(error: SwarmError) -> Trouble:
    return Trouble(error.message, error.remedy or "")
