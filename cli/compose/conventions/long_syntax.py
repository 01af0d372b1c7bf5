"""Write the ports and mounts of a valid service in the long syntax, as `docker compose config` prints them (pure)."""

from collections.abc import Mapping
from typing import Any

from pyswarm.common.rules.node_support.windows import is_windows_path, split_short_mount
from pyswarm.common.specs.storage.mount_text import PROPAGATIONS
from pyswarm.common.values.ports import parse_short_port, split_address
from pyswarm.common.values.routes import is_short_route

_PORT_KEYS = {"name", "mode", "host_ip", "target", "published", "protocol", "app_protocol"}


def with_long_syntax(service: Mapping[str, Any]) -> dict[str, Any]:
    """`service` is plain data, as for JSON. Routes stay as they are written, since Compose has none."""
    lists = {
        "ports": [port for entry in service.get("ports") or () for port in _long_ports(entry)],
        "volumes": [_long_mount(entry) if isinstance(entry, str) else entry for entry in service.get("volumes") or ()],
    }
    return {**service, **{key: entries for key, entries in lists.items() if entries}}


def _long_ports(entry: str | dict[str, Any]) -> list[Any]:
    if isinstance(entry, dict):
        is_port = entry.get("protocol", "tcp") in ("tcp", "udp") and entry.keys() <= _PORT_KEYS
        published = {"published": str(entry["published"])} if entry.get("published") else {}
        return [{"mode": "ingress", "protocol": "tcp", **entry, **published} if is_port else entry]
    if is_short_route(entry):
        return [entry]
    address, text = split_address(entry)
    return [
        {"mode": "ingress", "target": port.target_port, "protocol": port.protocol}
        | ({"published": str(port.published_port)} if port.published_port else {})
        | ({"host_ip": address} if address else {})
        for port in parse_short_port(text)
    ]


def _long_mount(text: str) -> dict[str, Any]:
    source, *rest = split_short_mount(text)
    if not rest:
        return {"type": "volume", "target": source, "volume": {}}
    kind = "bind" if source.startswith(("/", ".", "~")) or is_windows_path(source) else "volume"
    mount: dict[str, Any] = {"type": kind, "source": source, "target": rest[0]}
    settings: dict[str, Any] = {}
    for option in rest[1].split(",") if rest[1:] else ():
        if option == "ro":
            mount["read_only"] = True
        elif option == "nocopy" and kind == "volume":
            settings["nocopy"] = True
        elif option in ("z", "Z") and kind == "bind":
            settings["selinux"] = option
        elif option in PROPAGATIONS and kind == "bind":
            settings["propagation"] = option
    return {**mount, kind: settings}
