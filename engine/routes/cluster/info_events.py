"""The cluster's part of `/info` and `/events`."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any, Final

from pyswarm.common.clients.ca_status import external_ca_warnings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.events import cluster_event_json
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.printable import escape_message
from pyswarm.engine.docker_json.certificate import swarm_tls_info
from pyswarm.engine.docker_json.swarm_json import cluster_json, cluster_warnings
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.managers import manager
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import Locked, NotAManager, SwarmError, Unavailable
from pyswarm.proto.model.objects import Cluster
from pyswarm.proto.v1 import control_pb2 as pb

Json = dict[str, Any]

_INFO_SECONDS: Final = 3.0
"""Short, because `docker info` is the first thing that users run when the managers have lost their quorum."""

_POLL_SECONDS: Final = 1.0
"""How often an event stream checks whether its node has become a manager: there is no notification for that."""

_TWO_MANAGERS: Final = (
    "WARNING: Running Swarm in a two-manager configuration. The cluster loses its quorum if either of them fails: "
    "promote a third node, or demote one."
)

_KINDS: Final = ("node", "service", "secret", "config", "network", "volume")
_SERVICE_ATTRIBUTES: Final = ("name", "image", "replicas", "updatestate")


async def swarm_info(node: Node) -> tuple[Json, list[str]]:
    """Return the `Swarm` field, and warnings. A failure to reach the managers is reported in its `Error`."""
    swarm: Json = {
        "NodeID": "",
        "NodeAddr": "",
        "LocalNodeState": "inactive",
        "ControlAvailable": False,
        "Error": "",
        "RemoteManagers": None,
    }
    try:
        if (record := node.record()) is None:
            return swarm, []
        # A promoted node remains a working member while its manager joins the others.
        is_joining = record.bootstrap is not None and not record.promotions
        swarm |= {
            "NodeID": record.node_id,
            "NodeAddr": record.advertise_addr,
            "LocalNodeState": "pending" if is_joining else "active",
            "ControlAvailable": record.is_manager and record.bootstrap is None,
            "RemoteManagers": [{"NodeID": peer.node_id, "Addr": peer.addr} for peer in record.managers],
        }
        return swarm, await _add_cluster(node, swarm) if swarm["ControlAvailable"] else []
    except Locked as error:
        return swarm | {"LocalNodeState": "locked", "ControlAvailable": False, "Error": error.message}, []
    except SwarmError as error:
        state = swarm["LocalNodeState"] if swarm["NodeID"] else "error"
        return swarm | {"Error": escape_message(error.message), "LocalNodeState": state}, []


async def _add_cluster(node: Node, swarm: Json) -> list[str]:
    async with manager(node) as control:
        info = await control.GetInfo(pb.GetInfoRequest(), timeout=_INFO_SECONDS)
        swarm |= {"Nodes": info.nodes, "Managers": info.managers}
        rpc_request = pb.GetClusterRequest(omit_join_tokens=True)
        cluster = from_message(await control.GetCluster(rpc_request, timeout=_INFO_SECONDS), Cluster)
    swarm["Cluster"] = cluster_json(cluster, swarm_tls_info(cluster.root_ca))
    warnings = cluster_warnings(cluster.spec)
    if info.managers == 2:
        swarm["Warnings"] = [_TWO_MANAGERS]
        warnings.append(_TWO_MANAGERS)
    if cluster.root_ca.external_cas:
        warnings += [f"WARNING: {text}" for text in await external_ca_warnings(node.channel(node.paths.manager_socket))]
    return warnings


async def cluster_events(node: Node, since: float, until: float, filters: Filters) -> AsyncGenerator[Json, None]:
    """Yield Docker's events of scope swarm starting at `since` (0 means now), while the node is a manager.

    Ends by itself if `until` is in the past, or the filters allow none of their types; else the caller must close it.
    """
    kinds = [kind for kind in _KINDS if filters.exact("type", kind)]
    if not kinds:  # the managers would read that as all kinds
        return

    started_at = SYSTEM_CLOCK.now()
    is_past = 0 < until <= started_at
    while True:
        call = None
        try:
            call = node.control.Events(pb.EventsRequest(since=since, until=until, kinds=kinds))
            async for event in call:
                # Container connect and disconnect events come from the container's node.
                if event.action not in ("", "connect", "disconnect"):
                    # Do not repeat this event after a reconnect.
                    since = event.at + 1e-6
                    yield _with_docker_attributes(cluster_event_json(event))
        except (NotAManager, Unavailable):
            since = since or started_at
        finally:
            if call is not None:
                call.cancel()
        if is_past:
            return
        await asyncio.sleep(_POLL_SECONDS)


def _with_docker_attributes(event: Json) -> Json:
    """Give a service's event the attributes of moby's daemon/events.go, which spells states with underscores."""
    if event["Type"] == "service":
        event["Actor"]["Attributes"] = {
            key: value.replace("-", "_") if key.startswith("updatestate.") else value
            for key, value in event["Actor"]["Attributes"].items()
            if key.partition(".")[0] in _SERVICE_ATTRIBUTES
            # A cleared update status has no attributes.
            and (not key.startswith("updatestate.") or event["Actor"]["Attributes"]["updatestate.new"])
        }
    return event
