"""A container's networks, ports and mounts in Docker's JSON, shared by inspect and list (pure)."""

from collections.abc import Iterable
from typing import Any, Final

from pyswarm.proto.codec.docker.container_state import Seen
from pyswarm.proto.v1 import local_pb2, types_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

Json = dict[str, Any]

_BUILT_IN: Final = ("bridge", "host", "none")
_NO_WISH: Final = local_pb2.OwnEndpoint()


def networks_json(seen: Seen, version: tuple[int, int], *, is_up: bool) -> Json:
    """Return `NetworkSettings.Networks`. A container in the network of another has none."""
    wishes = seen.own.spec.endpoints
    told = {}
    for position, link in enumerate(seen.own.links):
        if link.network_name and not link.network_name.startswith("container:"):
            wish = wishes[position] if position < len(wishes) else _NO_WISH
            told[link.network_name] = _endpoint(seen, link, wish, version, is_up)
    return told


def _endpoint(
    seen: Seen, link: local_pb2.OwnLink, wish: local_pb2.OwnEndpoint, version: tuple[int, int], is_up: bool
) -> Json:
    address, _, length = link.address.partition("/")
    address6, _, length6 = link.address6.partition("/")
    has_names = link.network_name not in _BUILT_IN
    aliases = list(dict.fromkeys((*wish.aliases, *link.aliases, seen.id[:12]))) if has_names else None
    fixed = {"IPv4Address": wish.address, "IPv6Address": wish.address6}
    told = {
        "IPAMConfig": {name: text for name, text in fixed.items() if text} or None,
        "Links": (list(wish.links) or None) if has_names else None,
        "Aliases": aliases,
        "MacAddress": link.hardware_address,
        "DriverOpts": dict(wish.options) or None,
        "NetworkID": link.network_id,
        "EndpointID": seen.id if is_up else "",
        "Gateway": link.gateway,
        "IPAddress": address,
        "IPPrefixLen": int(length or 0),
        "IPv6Gateway": link.gateway6,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
    }
    if version >= (1, 44):
        told["DNSNames"] = aliases and list(dict.fromkeys((seen.name, *aliases)))
    return told


def exposed(seen: Seen, of_image: Iterable[str]) -> list[str]:
    """Return all its ports, as "80/tcp"."""
    own = seen.own
    published = (f"{port.target_port}/{port.protocol or 'tcp'}" for port in (*own.spec.ports, *own.ports))
    named = (key.lower() if "/" in key else f"{key}/tcp" for key in (*own.spec.exposed_ports, *of_image))
    return sorted({*named, *published})


def open_ports(seen: Seen, of_image: Iterable[str]) -> dict[str, list[tuple[str, int]]]:
    """Return the host (address, port) pairs for each port of a running container; none in another's network."""
    if not any(link.address or link.address6 for link in seen.own.links) and not seen.own.ports:
        return {}
    found: dict[str, list[tuple[str, int]]] = {key: [] for key in exposed(seen, of_image)}
    for port in seen.own.ports:
        found[f"{port.target_port}/{port.protocol or 'tcp'}"].append((port.host_address or "0.0.0.0", port.host_port))
    return found


def mounts_json(container: pb.Container) -> list[Json]:
    """A tmpfs is left out: `HostConfig` has those."""
    return [_mount(each) for each in container.mounts if each.mount.type != types_pb2.TMPFS]


def _mount(in_force: pb.MountInForce) -> Json:
    mount = in_force.mount
    told = {"Destination": mount.target, "Mode": "ro" if mount.read_only else "", "RW": not mount.read_only}
    if mount.type == types_pb2.BIND:
        propagation = mount.propagation or ("rslave" if mount.rslave else "rprivate")
        return {"Type": "bind", "Source": mount.source, **told, "Propagation": propagation}
    volume = {"Name": mount.source, "Source": in_force.directory, "Driver": in_force.driver or "local"}
    return {"Type": "volume", **volume, **told, "Propagation": ""}
