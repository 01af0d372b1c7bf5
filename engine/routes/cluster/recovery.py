"""`POST /swarm/init` with `ForceNewCluster` on a member: this manager becomes the only one, and keeps the state.

All fields are validated before anything changes. Checks against the stored settings come later, because reading them
needs a quorum. As in dockerd, the new settings are written once this manager is the leader again.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

from pyswarm.common.clients.recovery import recovery_refusal
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.field_tables import from_json
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.log import get_logger
from pyswarm.common.node.addresses import machine_addresses, with_port
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.engine.docker_json.swarm_json import (
    check_no_rotation,
    check_recovery,
    ignored_in_recovery,
    read_recovered_cluster,
)
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.addresses import parse_addresses
from pyswarm.engine.routes.cluster.managers import list_nodes, manager
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.model import objects
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

log = get_logger(__name__)

_WITHOUT_TOKENS: Final = pb.GetClusterRequest(omit_join_tokens=True)
_DEFAULT_LISTEN_ADDRESSES: Final = ("", "0.0.0.0", "0.0.0.0:2377")
"""What Docker's CLI and docker-py send when the user has given none."""


async def force_new_cluster(node: Node, record: NodeRecord, body: RecordingObject, *, timeout_seconds: float) -> str:
    """Return the node's id. Settings and addresses that the request omits keep their current values."""
    check_recovery(body)
    addresses = await asyncio.to_thread(_addresses, body, record)
    with suppress(Unavailable):  # the quorum is lost
        async with manager(node) as control:
            if refusal := await recovery_refusal(control, program="docker", allow_sole_manager=True):  # as in dockerd
                raise refusal
    reply = await node.call_supervisor("force-new-cluster", timeout_seconds=timeout_seconds, **addresses)
    try:
        await _apply_settings(node, reply["node_id"], body)
    except SwarmError as error:
        raise Unavailable(
            f"the cluster is recovered, but its new settings were not all applied: {error.message}",
            remedy="Set them with `docker swarm update`, `docker swarm ca --rotate` and `docker node update`.",
        ) from error
    return str(reply["node_id"])


def _addresses(body: RecordingObject, record: NodeRecord) -> dict[str, Any]:
    addresses, current = machine_addresses(), with_port(record.listen_addr, record.port)
    listen = current if body.text("ListenAddr") in _DEFAULT_LISTEN_ADDRESSES else body.text("ListenAddr")
    requested = JsonObject({"ListenAddr": listen, "AdvertiseAddr": body.text("AdvertiseAddr")})
    parsed = parse_addresses(requested, addresses, default_address=record.advertise_addr)
    if (parsed["listen_addr"], parsed["port"]) != (record.listen_addr, record.port):
        raise InvalidArgument(
            f"ListenAddr cannot be changed with ForceNewCluster: this node listens on {current}", remedy="Leave it out."
        )
    advertised = {name: value for name, value in parsed.items() if name.startswith("advertise_")}
    if not body.text("AdvertiseAddr"):
        advertised = {"advertise_addr": ""}
    return {**advertised, **data_path_address(body.text("DataPathAddr"), addresses)}


async def _apply_settings(node: Node, node_id: str, body: RecordingObject) -> None:
    """Apply the request's settings. The updates skip the version check, because the new leader is still changing other
    fields of the cluster and the node.
    """
    async with manager(node) as control:
        stored = from_message(await control.GetCluster(_WITHOUT_TOKENS), objects.Cluster).spec
        if ignored := ignored_in_recovery(body, stored):
            # The response is a bare node id, which has no place for a warning.
            log.warning("ForceNewCluster cannot change network settings; ignoring them", fields=",".join(ignored))
        if (spec := read_recovered_cluster(body, stored)) != stored:
            await control.UpdateCluster(pb.UpdateClusterRequest(spec=to_message(spec, types_pb2.ClusterSpec)))
        if body.text("Availability"):
            node_spec = from_message((await list_nodes(node, node_id)).nodes[0], objects.Node).spec
            node_spec = from_json(body, node_spec, {"Availability": "availability"})
            await control.UpdateNode(pb.UpdateNodeRequest(id=node_id, spec=to_message(node_spec, types_pb2.NodeSpec)))
    check_no_rotation(body, stored)
