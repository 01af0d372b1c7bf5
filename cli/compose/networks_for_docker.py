"""Rewrite the top-level `networks:` so that `docker stack deploy` accepts them and pyswarm reads them the same.

Docker's schema has fewer network keys than Compose. Keys that it would reject move to `x-` keys, which Docker ignores
and networks.py reads.
"""

from collections.abc import Callable, Mapping

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.networks import BRIDGE_OPTIONS, FOR_DOCKER
from pyswarm.proto.model.networks import BRIDGE, OVERLAY


def with_networks_for_docker(top: Table) -> Table:
    """Return the tree with each network rewritten. Nothing is validated here."""
    networks = top.entries.get("networks")
    if not isinstance(networks, Table):
        return (
            _only(top, lambda key: key != "networks") if isinstance(networks, Sequence) and not networks.items else top
        )
    entries = {key: _network(node) if isinstance(node, Table) else node for key, node in networks.entries.items()}
    return _with(top, {"networks": _with(networks, entries)})


def _network(network: Table) -> Table:
    given = {key: node for key, node in network.entries.items() if not (isinstance(node, Scalar) and node.is_null)}
    changed: dict[str, Node] = {}
    if isinstance(driver := given.get("driver"), Scalar) and driver.text == BRIDGE:
        changed["driver"] = Scalar(OVERLAY, driver.location)
    if isinstance(options := given.get("driver_opts"), Table):
        overlay_options = _only(options, lambda name: not name.startswith(BRIDGE_OPTIONS))
        empty = {
            name: Scalar("", n.location, False)
            for name, n in overlay_options.entries.items()
            if isinstance(n, Scalar) and n.is_null
        }
        changed["driver_opts"] = _with(overlay_options, empty)
    if "enable_ipv6" in given:
        changed[FOR_DOCKER["enable_ipv6"]] = given["enable_ipv6"]
    if isinstance(ipam := given.get("ipam"), Table) and (plain := _subnets_alone(ipam)) is not None:
        changed |= {"ipam": plain, FOR_DOCKER["ipam"]: ipam}
    return _with(_only(network, lambda key: key in given and not key.startswith("enable_ipv")), changed)


def _subnets_alone(ipam: Table) -> Table | None:
    """Return `ipam` with only the keys that Docker accepts; None if it has no others."""
    config = ipam.entries.get("config")
    items = config.items if isinstance(config, Sequence) else ()
    tables = [item for item in items if isinstance(item, Table)]
    if ipam.entries.keys() <= {"driver", "config"} and all(item.entries.keys() <= {"subnet"} for item in tables):
        return None
    subnets = Sequence(tuple(_only(item, lambda key: key == "subnet") for item in tables), ipam.location)
    return _with(_only(ipam, lambda key: key == "driver"), {"config": subnets})


def _only(table: Table, is_kept: Callable[[str], bool]) -> Table:
    return Table({key: node for key, node in table.entries.items() if is_kept(key)}, table.keys, table.location)


def _with(table: Table, entries: Mapping[str, Node]) -> Table:
    return Table({**table.entries, **entries}, {**dict.fromkeys(entries, table.location), **table.keys}, table.location)
