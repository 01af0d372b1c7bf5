"""Recover from the loss of the quorum: make this manager the only one, and keep the cluster's state."""

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.join import REPLY_TIMEOUT_SECONDS
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.cluster.membership import how_to_unlock, only_manager, stranded_volumes_text
from pyswarm.common.clients.recovery import QUORUM_TIMEOUT_SECONDS, recovery_refusal
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.proto.errors import InvalidArgument, SwarmError, Unavailable
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import Availability
from pyswarm.proto.v1 import control_pb2


def check_same_listen_address(settings: Settings, address: str) -> None:
    record = own_node_record(settings)
    if record is not None and record.listen_addr != address:
        raise InvalidArgument(
            f"--listen-addr cannot be changed with --force-new-cluster: this node listens on {record.listen_addr}",
            remedy="Remove the flag.",
        )


def check_same_ports(settings: Settings, ports: dict[str, int]) -> None:
    record = own_node_record(settings) if ports else None
    if record is not None and any(getattr(record, name) != port for name, port in ports.items()):
        raise InvalidArgument(
            "the ports cannot be changed with --force-new-cluster: "
            f"this manager uses {record.port}, and {record.raft_port} for Raft",
            remedy="Leave them out. Afterwards, `pyswarm node update --advertise-addr :PORT self` changes them.",
        )


async def recover_cluster(
    settings: Settings,
    addresses: dict[str, Any],
    changes: dict[str, Any],
    availability: Availability | None,
    *,
    report: Callable[[str], None],
) -> None:
    """`changes` to the cluster's spec are validated first, and written after recovery.

    `report` receives each result as soon as it holds, so that a later failure cannot hide a new unlock key.
    """
    validate_cluster_spec(ClusterSpec(**changes))
    await ensure_running(settings)
    await _check_quorum_is_lost(settings)
    reply = await ask(
        settings, "force-new-cluster", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=notices.note, **addresses
    )
    report(only_manager(reply["node_id"], reply["removed"]) + stranded_volumes_text(reply.get("stranded", ())))
    if not changes and availability is None:
        return
    try:
        await _apply_after_recovery(Settings(settings.paths), reply["node_id"], changes, availability, report)
    except SwarmError as error:
        raise Unavailable(
            f"the cluster is recovered, but its new settings were not all applied: {error.message}",
            remedy="Set them with `pyswarm update` and `pyswarm node update`.",
        ) from error


async def _apply_after_recovery(
    settings: Settings,
    node_id: str,
    changes: dict[str, Any],
    availability: Availability | None,
    report: Callable[[str], None],
) -> None:
    """Apply the new settings. Version 0 skips the version check, as the new leader is still updating both objects."""
    async with connect(settings) as client:
        cluster = await client.cluster(with_tokens=False)
        await client.update_cluster(replace(cluster, version=0), replace(cluster.spec, **changes))
        if changes.get("autolock") and (key := await client.unlock_key()) is not None:
            report(f"\n{how_to_unlock(key)}")
        if availability is not None:
            node = await client.node(node_id)
            await client.update_node(replace(node, version=0), replace(node.spec, availability=availability))


async def _check_quorum_is_lost(settings: Settings) -> None:
    try:
        async with asyncio.timeout(QUORUM_TIMEOUT_SECONDS), connect(Settings(settings.paths)) as client:
            control = service_stub(client.channel, control_pb2, "Control")
            refusal = await recovery_refusal(control, program="pyswarm", allow_sole_manager=False)
    except (SwarmError, TimeoutError):
        return
    if refusal:
        raise refusal
