"""Join a cluster in the role that the token specifies, and check the network afterwards."""

import os
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Any

from pyswarm.cli import notices
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.nodes.join import is_node_already, join_any
from pyswarm.cli.library.membership.if_needed import check_connected, check_existing_node
from pyswarm.cli.library.path_checks.moved_managers import probe_moved_managers
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.cli.library.path_checks.probe_paths import probe_paths
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import joined
from pyswarm.common.node.addresses import InterfaceAddress, candidates_of, route_source
from pyswarm.common.pki.join_token import parse_join_token, root_digest
from pyswarm.common.printable import escape_message
from pyswarm.common.rpc.tls import ROOT_CA, read_certificates
from pyswarm.proto.errors import FailedPrecondition


async def join_cluster(
    settings: Settings,
    managers: Sequence[str],
    options: dict[str, Any],
    *,
    wait_seconds: float,
    if_needed: bool,
    given: Collection[str],
) -> str:
    """Return a sentence on the outcome. With `if_needed`, a node that has joined must match the `given` options."""
    await ensure_running(settings)
    try:
        return joined(await join_any(settings, managers, options, wait_seconds=wait_seconds, say=notices.note))
    except FailedPrecondition as error:
        if not (if_needed and is_node_already(error)):
            raise
    _check_token_matches_cluster(settings, options["token"])
    node = check_existing_node(settings, options, given)
    await check_connected(settings, wait_seconds=wait_seconds)
    return f"This node is already a {node.role} of this swarm."


async def path_warnings(settings: Settings, managers: Sequence[str]) -> list[str]:
    """Check the ports between this node and others. The node has joined, so no outcome fails the command."""
    if sys.platform != "win32" and os.geteuid() != 0:
        notices.note("To check the ports between this node and the others, run `pyswarm doctor` as root.")
        return []
    moved_managers = await probe_moved_managers(own_node_record(settings))
    paths = None if moved_managers else await probe_paths(settings.paths, managers)
    warnings = []
    for finding in path_findings(paths, moved_managers):
        text = f"{finding.message}.\n{finding.remedy}"
        if (finding.check, finding.level) == ("encryption", "note"):
            notices.note(f"Note: {escape_message(text)}")
        elif finding.level != "ok":
            warnings.append(text)
    return warnings


def address_warnings(advertised: str, managers: Sequence[str], addresses: Sequence[InterfaceAddress]) -> list[str]:
    """Warn if the advertised address is on another interface than the routes to the managers, as outside a VPN."""
    interfaces = {entry.address: entry.interface for entry in candidates_of(addresses)}
    if (own_interface := interfaces.get(advertised.partition(":")[0])) is None:
        return []
    routed = []
    for manager in managers:
        with suppress(ValueError, OSError):  # a host name, an IPv6 address, or no route
            routed.append(interfaces.get(route_source(str(IPv4Address(manager.partition(":")[0])))))
    if not routed or None in routed or own_interface in routed:
        return []
    return [
        f"this node advertises {advertised} ({own_interface}), but reaches the managers through {routed[0]}. "
        f"If the other nodes cannot reach {advertised}, as when {routed[0]} is a VPN, overlay networks and published "
        f"ports will fail: run `pyswarm node update --advertise-addr {routed[0]} self`."
    ]


def _check_token_matches_cluster(settings: Settings, token: str) -> None:
    """Check that the token is for this node's cluster. Its root CA digest stays the same when the token is rotated."""
    try:
        root = read_certificates(settings.paths.certificates).root
    except PermissionError:
        root = node_file_reader(settings.paths)(settings.paths.certificates / ROOT_CA)
    if parse_join_token(token).digest != root_digest(root.decode()):
        raise FailedPrecondition(
            "This node is already part of a different cluster than the token's.",
            remedy='Use "pyswarm leave" to leave that cluster first. After a root CA rotation, use a new token.',
        )
