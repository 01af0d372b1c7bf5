"""Rewrite the top-level `networks:` so that `docker stack deploy` accepts them and they mean the same to pyswarm.

Docker's schema has fewer network keys than Compose. Keys that it would reject move to `x-` keys, which Docker ignores
and networks.py reads.
"""

from collections.abc import Callable

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.networks import BRIDGE_OPTIONS, EXTENSION_KEYS
from pyswarm.cli.compose.trees import with_entries
from pyswarm.proto.model.networks import BRIDGE, OVERLAY


def with_networks_for_docker(top: Table) -> Table:
    """Return the tree with each network rewritten. Nothing is validated here."""
    networks = top.entries.get("networks")
    if isinstance(networks, Sequence) and not networks.items:
        return _filter_keys(top, lambda key: key != "networks")
    if not isinstance(networks, Table):
        return top
    entries = {key: _network(node) if isinstance(node, Table) else node for key, node in networks.entries.items()}
    return with_entries(top, {"networks": with_entries(networks, entries)})


def _network(network: Table) -> Table:
    values = {key: node for key, node in network.entries.items() if not (isinstance(node, Scalar) and node.is_null)}
    changed: dict[str, Node] = {}
    if isinstance(driver := values.get("driver"), Scalar) and driver.text == BRIDGE:
        changed["driver"] = Scalar(OVERLAY, driver.location)
    if isinstance(options := values.get("driver_opts"), Table):
        overlay_options = _filter_keys(options, lambda name: not name.startswith(BRIDGE_OPTIONS))
        empty = {
            name: Scalar("", n.location, False)
            for name, n in overlay_options.entries.items()
            if isinstance(n, Scalar) and n.is_null
        }
        changed["driver_opts"] = with_entries(overlay_options, empty)
    if "enable_ipv6" in values:
        changed[EXTENSION_KEYS["enable_ipv6"]] = values["enable_ipv6"]
    if isinstance(ipam := values.get("ipam"), Table) and (plain := _docker_ipam(ipam)) is not None:
        changed |= {"ipam": plain, EXTENSION_KEYS["ipam"]: ipam}
    return with_entries(_filter_keys(network, lambda key: key in values and not key.startswith("enable_ipv")), changed)


def _docker_ipam(ipam: Table) -> Table | None:
    """Return `ipam` with only the keys that Docker accepts; None if it has no others."""
    config = ipam.entries.get("config")
    items = config.items if isinstance(config, Sequence) else ()
    tables = [item for item in items if isinstance(item, Table)]
    if ipam.entries.keys() <= {"driver", "config"} and all(item.entries.keys() <= {"subnet"} for item in tables):
        return None
    subnets = Sequence(tuple(_filter_keys(item, lambda key: key == "subnet") for item in tables), ipam.location)
    return with_entries(_filter_keys(ipam, lambda key: key == "driver"), {"config": subnets})


def _filter_keys(table: Table, is_kept: Callable[[str], bool]) -> Table:
    return Table({key: node for key, node in table.entries.items() if is_kept(key)}, table.keys, table.location)
