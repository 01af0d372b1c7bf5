"""Parse a container's network endpoints, exposed ports and port bindings."""

import ipaddress
from typing import Final

from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import OF_CONTAINER, OF_THE_NODE
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint

_PORT_MAX: Final = 65535
_PROTOCOLS: Final = ("tcp", "udp", "sctp")
_PORTS_MAX: Final = 2 * _PORT_MAX
"""Limits the expansion of port ranges, which take only a few bytes to write."""
_CONTAINER_MODE_CONFLICTS: Final = {
    "Hostname": "conflicting options: hostname and the network mode",
    "MacAddress": "conflicting options: mac-address and the network mode",
    "ExposedPorts": "conflicting options: port exposing and the container type network mode",
    "Links": "conflicting options: container type network can't be used with links",
    "Dns": "conflicting options: dns and the network mode",
    "ExtraHosts": "conflicting options: custom host-to-IP mapping and the network mode",
    "PortBindings": "conflicting options: port publishing and the container type network mode",
    "PublishAllPorts": "conflicting options: port publishing and the container type network mode",
}
"""Fields of `Config` and `HostConfig` that conflict with joining another container's network."""


def endpoints_of(body: JsonObject, version: tuple[int, int]) -> tuple[StandaloneEndpoint, ...]:
    """Return at least one endpoint. If `EndpointsConfig` names networks, `NetworkMode` only selects the first."""
    host = body.inner("HostConfig")
    mode = "none" if body.flag("NetworkDisabled") else _network(host.text("NetworkMode"))
    configs = {_network(name): cfg for name, cfg in body.inner("NetworkingConfig").by_key("EndpointsConfig").items()}
    if len(configs) > 1 and version < (1, 44):
        raise InvalidArgument(
            f"Container cannot be connected to network endpoints: {', '.join(configs)}",
            remedy="Create it on one and connect it to the others, or use version 1.44 of the API.",
        )
    links = tuple(map(_link, host.texts("Links")))
    if mode in (OF_THE_NODE, "none") or mode.startswith(OF_CONTAINER):
        _refuse_conflicts(mode, body, host)
        if not body.flag("NetworkDisabled") and (others := [name for name in configs if name not in (mode, "bridge")]):
            raise InvalidArgument(
                f"container cannot be connected to {others[0]} and to the network mode {mode}",
                remedy="Remove one of the two.",
            )
        return (StandaloneEndpoint(mode),)
    first, *rest = [endpoint_of(name, configs[name]) for name in sorted(configs, key=mode.__ne__)] or [
        StandaloneEndpoint(mode)
    ]
    hardware_address = body.text("MacAddress")
    if hardware_address and first.hardware_address.lower() not in ("", hardware_address.lower()):
        raise InvalidArgument(
            "the container-wide MAC address must match the endpoint-specific MAC address for the main network",
            remedy="Set it only on the endpoint.",
        )
    links = tuple(dict.fromkeys((*first.links, *links)))
    return (replace(first, links=links, hardware_address=first.hardware_address or hardware_address), *rest)


def endpoint_of(network: str, settings: JsonObject) -> StandaloneEndpoint:
    """Parse Docker's `EndpointSettings`, ignoring the fields that are only output of inspect."""
    addresses = settings.inner("IPAMConfig")
    return StandaloneEndpoint(
        network=network,
        aliases=settings.texts("Aliases"),
        address=addresses.text("IPv4Address"),
        address6=addresses.text("IPv6Address"),
        hardware_address=settings.text("MacAddress"),
        links=tuple(map(_link, settings.texts("Links"))),
        options=settings.text_map("DriverOpts"),
        link_local_addresses=addresses.texts("LinkLocalIPs"),
    )


def _network(name: str) -> str:
    return "bridge" if name in ("", "default") else name


def _link(text: str) -> str:
    """Normalize a link to `name:alias`. Tools also send the form that inspect shows, `/db:/web/alias`."""
    name, _, alias = text.partition(":")
    name = name.removeprefix("/")
    return f"{name}:{alias.rpartition('/')[2] or name}"


def _refuse_conflicts(mode: str, body: JsonObject, host: JsonObject) -> None:
    if mode == OF_CONTAINER:
        raise InvalidArgument("invalid network mode: invalid container format container:<name|id>", remedy="Name it.")
    if mode.startswith(OF_CONTAINER):
        for member, message in _CONTAINER_MODE_CONFLICTS.items():
            if body.value(member) or host.value(member):
                raise InvalidArgument(message, remedy="Set it on the container that owns the network namespace.")
    if mode == OF_THE_NODE and host.texts("Links"):
        raise InvalidArgument(
            _CONTAINER_MODE_CONFLICTS["Links"].replace("container type network", "host type networking")
        )
    if mode == OF_THE_NODE and body.text("MacAddress"):
        raise InvalidArgument(
            _CONTAINER_MODE_CONFLICTS["MacAddress"], remedy="The node's interfaces keep their addresses."
        )


def exposed_ports(body: JsonObject) -> tuple[str, ...]:
    exposed: dict[str, None] = {}
    count = 0
    for key in body.by_key("ExposedPorts"):
        ports, protocol = _container_ports(key)
        _check_count(count := count + len(ports))
        exposed |= dict.fromkeys(f"{port}/{protocol}" for port in ports)
    return tuple(exposed)


def port_bindings(host: JsonObject) -> tuple[PortBinding, ...]:
    result: list[PortBinding] = []
    bindings = host.inner("PortBindings")
    for key in bindings.sent:
        ports, protocol = _container_ports(key)
        for binding in bindings.each(key):
            _check_count(len(result) + len(ports))
            published = _range(binding.text("HostPort") or "0")
            last = published[-1] if len(published) > 1 else 0
            address = _address(binding.text("HostIp"))
            result += [PortBinding(protocol, port, address, published[0], last) for port in ports]
    return tuple(dict.fromkeys(result))


def _container_ports(key: str) -> tuple[range, str]:
    numbers, _, protocol = key.lower().partition("/")
    ports = _range(numbers)
    if protocol not in ("", *_PROTOCOLS) or not ports[0]:
        raise InvalidArgument(f'invalid port specification: "{key}"', remedy="Write PORT/tcp or PORT/udp.")
    return ports, protocol or "tcp"


def _range(text: str) -> range:
    low, dash, high = text.partition("-")
    first, last = (whole_number(bound, maximum=_PORT_MAX) for bound in (low, high if dash else low))
    if first is None or last is None or last < first:
        raise InvalidArgument(
            f'invalid port specification: "{text}"', remedy="Write a port up to 65535, or FIRST-LAST."
        )
    return range(first, last + 1)


def _address(text: str) -> str:
    try:
        return text and str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))
    except ValueError as error:
        raise InvalidArgument(
            f"invalid host address of a port: {text}", remedy="Give an address of the node."
        ) from error


def _check_count(count: int) -> None:
    if count > _PORTS_MAX:
        raise InvalidArgument(f"more than {_PORTS_MAX} ports are specified", remedy="List each port once.")
