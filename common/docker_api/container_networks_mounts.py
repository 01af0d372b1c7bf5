"""A container's networks, ports and mounts in Docker's JSON, shared by inspect and list (pure)."""

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, Final

from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.values.container_name import EXPOSE_LABEL, EXPOSED_PORTS
from pyswarm.proto.v1 import local_pb2, types_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

Json = dict[str, Any]

_EXPOSED_PORTS_MAX: Final = 1024
_BUILT_IN: Final = ("bridge", "host", "none")
_DEFAULT_ENDPOINT: Final = local_pb2.StandaloneEndpoint()


def networks_json(record: ContainerView, version: tuple[int, int], *, is_up: bool) -> Json:
    """Return `NetworkSettings.Networks`, which is empty for a container that shares another container's network."""
    requested = record.standalone.spec.endpoints
    networks = {}
    for position, link in enumerate(record.standalone.links):
        if link.network_name and not link.network_name.startswith("container:"):
            endpoint = requested[position] if position < len(requested) else _DEFAULT_ENDPOINT
            networks[link.network_name] = _endpoint(record, link, endpoint, version, is_up)
    return networks


def _endpoint(
    record: ContainerView,
    link: local_pb2.AttachedNetwork,
    endpoint: local_pb2.StandaloneEndpoint,
    version: tuple[int, int],
    is_up: bool,
) -> Json:
    address, _, length = link.address.partition("/")
    address6, _, length6 = link.address6.partition("/")
    has_names = link.network_name not in _BUILT_IN
    aliases = list(dict.fromkeys((*endpoint.aliases, *link.aliases, record.id[:12]))) if has_names else None
    static_addresses = {
        "IPv4Address": endpoint.address,
        "IPv6Address": endpoint.address6,
        "LinkLocalIPs": list(endpoint.link_local_addresses),
    }
    settings = {
        "IPAMConfig": {name: text for name, text in static_addresses.items() if text} or None,
        "Links": (list(endpoint.links) or None) if has_names else None,
        "Aliases": aliases,
        "MacAddress": link.hardware_address,
        "DriverOpts": dict(endpoint.options) or None,
        "NetworkID": link.network_id,
        "EndpointID": record.id if is_up else "",
        "Gateway": link.gateway,
        "IPAddress": address,
        "IPPrefixLen": int(length or 0),
        "IPv6Gateway": link.gateway6,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
    }
    if version >= (1, 44):
        settings["DNSNames"] = aliases and list(dict.fromkeys((record.name, *aliases)))
    return settings


def all_exposed_ports(record: ContainerView, image_ports: Iterable[str]) -> list[str]:
    """Return the container's exposed and published ports, as "80/tcp"."""
    standalone = record.standalone
    published = (f"{port.target_port}/{port.protocol or 'tcp'}" for port in (*standalone.spec.ports, *standalone.ports))
    exposed = (key.lower() if "/" in key else f"{key}/tcp" for key in (*standalone.spec.exposed_ports, *image_ports))
    return sorted({*exposed, *published, *exposed_ports(record.container.config.labels)})


def exposed_ports(labels: Mapping[str, str]) -> list[str]:
    """Return the ports in a container's labels as "80/tcp". Their number is limited, as every list repeats them."""
    ports = (
        f"{port}/{protocol or 'tcp'}"
        for first, last, protocol in EXPOSED_PORTS.findall(labels.get(EXPOSE_LABEL, ""))
        for port in range(max(int(first), 1), min(int(last or first), 65535) + 1)
    )
    return list(islice(ports, _EXPOSED_PORTS_MAX))


def open_ports(record: ContainerView, image_ports: Iterable[str]) -> dict[str, list[tuple[str, int]]]:
    """Return the host (address, port) pairs for each port of a running container that has its own network."""
    if not any(link.address or link.address6 for link in record.standalone.links) and not record.standalone.ports:
        return {}
    bindings: dict[str, list[tuple[str, int]]] = {key: [] for key in all_exposed_ports(record, image_ports)}
    for port in record.standalone.ports:
        bindings[f"{port.target_port}/{port.protocol or 'tcp'}"].append(
            (port.host_address or "0.0.0.0", port.host_port)
        )
    return bindings


def mounts_json(container: pb.Container) -> list[Json]:
    """Return `Mounts`, without tmpfs mounts, which are listed in `HostConfig`."""
    return [_mount(entry) for entry in container.mounts if not _is_tmpfs(entry.mount)]


def _is_tmpfs(mount: types_pb2.Mount) -> bool:
    return mount.type == types_pb2.TMPFS and not mount.is_task_volume and not mount.is_image


def _mount(effective: pb.EffectiveMount) -> Json:
    mount = effective.mount
    common = {"Destination": mount.target, "Mode": "ro" if mount.read_only else "", "RW": not mount.read_only}
    if mount.type == types_pb2.BIND:
        propagation = mount.propagation or ("rslave" if mount.rslave else "rprivate")
        return {"Type": "bind", "Source": mount.source, **common, "Propagation": propagation}
    if mount.is_image:
        return {"Type": "image", "Name": mount.source, "Source": "", **common, "RW": mount.writable, "Propagation": ""}
    if mount.is_task_volume:  # clients would look a volume up by its name
        return {"Type": "bind", "Source": effective.directory, **common, "Propagation": "rprivate"}
    volume = {"Name": mount.source, "Source": effective.directory, "Driver": effective.driver or "local"}
    return {"Type": "volume", **volume, **common, "Propagation": ""}
