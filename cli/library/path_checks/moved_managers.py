"""Find the managers that this node reaches only at another address than the one that they advertise.

That is the state after a manager has moved and `node update --manager-addr` has repaired this node alone.
path_findings.py reports it.
"""

import asyncio
from collections.abc import Mapping

from pyswarm.cli.library.path_checks.facts import MovedManager
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.rpc.manager_identity import manager_id_at
from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.common.values.network_address import is_public


async def probe_moved_managers(node: NodeRecord | None) -> tuple[MovedManager, ...]:
    """Call this only while the node has a session: without one, its list of managers may be out of date."""
    if node is None:
        return ()
    addresses = list(dict.fromkeys(node.manager_addresses))
    if len(addresses) == len({manager.node_id for manager in node.managers}):
        return ()  # the node knows only the advertised addresses

    manager_ids = await asyncio.gather(*map(manager_id_at, addresses))
    return moved_managers(node, dict(zip(addresses, manager_ids, strict=True)))


def moved_managers(node: NodeRecord, id_by_address: Mapping[str, str]) -> tuple[MovedManager, ...]:
    """`id_by_address` says which manager answered at each address. Pure."""
    advertised_by_id: dict[str, str] = {}
    for manager in node.managers:
        # A second entry of a manager is its former address, which the agent keeps until the new one has worked.
        advertised_by_id.setdefault(manager.node_id, manager.addr)

    moved = []
    for node_id, advertised in advertised_by_id.items():
        working = [address for address, answering_id in id_by_address.items() if answering_id == node_id]
        if node_id == node.node_id or without_port(advertised) in map(without_port, working):
            continue
        if others := [address for address in working if not _are_sides_of_nat(advertised, address)]:
            moved.append(MovedManager(node_id, advertised=advertised, working=others[0]))
    return tuple(moved)


def _are_sides_of_nat(first: str, second: str) -> bool:
    """A public and a private address of one manager do not suggest a move. The path check explains them."""
    hosts = without_port(first), without_port(second)
    return not any(map(is_dns_name, hosts)) and is_public(hosts[0]) != is_public(hosts[1])
