"""Convert `--network`, `--publish` and related flags to fields of Docker's request body (pure)."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from pyswarm.cli.flags.networks import long_form_fields
from pyswarm.cli.flags.run.options import Json
from pyswarm.cli.flags.values import is_route
from pyswarm.common.values.ports import check_protocol, parse_short_port, port_range
from pyswarm.proto.errors import InvalidArgument

_FORM: Final = "Use [[ADDRESS:]PORT:]PORT[/tcp|udp], for example 8080:80 or 127.0.0.1::53/udp."
_ADDRESSES: Final = {"ip": "IPv4Address", "ip6": "IPv6Address"}


def network_fields(flags: Mapping[str, Any]) -> Json:
    """Flags such as `--ip` apply to the first network. Raises InvalidArgument."""
    requested = [
        long_form_fields(text) if "=" in text else [("name", text)] for text in flags["network"] or ["default"]
    ]
    requested[0] += [("alias", alias) for alias in flags["network_alias"]]
    requested[0] += [(key.replace("_", "-"), flags[key]) for key in (*_ADDRESSES, "mac_address") if flags[key]]
    requested[0] += [("link-local-ip", address) for address in flags["link_local_ip"]]
    endpoints: Json = {}
    for name, endpoint in map(_endpoint, requested):
        if name in endpoints:
            raise InvalidArgument(f'network "{name}" is specified multiple times', remedy="Specify it once.")
        endpoints[name] = endpoint
    return {"HostConfig": {"NetworkMode": next(iter(endpoints))}, "NetworkingConfig": {"EndpointsConfig": endpoints}}


def _endpoint(fields: list[tuple[str, str]]) -> tuple[str, Json]:
    name = ""
    endpoint: Json = {}
    for key, value in fields:
        if key == "name":
            name = value
        elif key == "alias":
            endpoint.setdefault("Aliases", []).append(value)
        elif key in _ADDRESSES:
            endpoint.setdefault("IPAMConfig", {})[_ADDRESSES[key]] = value
        elif key == "link-local-ip":
            endpoint.setdefault("IPAMConfig", {}).setdefault("LinkLocalIPs", []).append(value)
        elif key == "mac-address":
            endpoint["MacAddress"] = value
        elif key == "driver-opt":
            option, _, setting = value.partition("=")
            endpoint.setdefault("DriverOpts", {})[option] = setting
        else:
            raise InvalidArgument(
                f'--network: unknown option "{key}"',
                remedy="Supported options: name, alias, ip, ip6, link-local-ip, mac-address, driver-opt.",
            )
    if not name:
        raise InvalidArgument("--network requires a network name", remedy="Use NAME, or name=NAME,alias=ALIAS.")
    return name, endpoint


def port_fields(flags: Mapping[str, Any]) -> Json:
    """Convert `--publish` and `--expose`. Raises InvalidArgument."""
    bindings: dict[str, list[Json]] = {}
    for text in flags["publish"]:
        for port, address, published in _published(text):
            bindings.setdefault(port, []).append({"HostIp": address, "HostPort": published})
    for text in flags["expose"]:
        if ":" in text:
            raise InvalidArgument(f"invalid port format for --expose: {text}", remedy="Publish it with --publish.")
    exposed = [f"{port.target_port}/{port.protocol}" for text in flags["expose"] for port in parse_short_port(text)]
    ports: Json = {port: {} for port in (*bindings, *exposed)}
    return {"HostConfig": {"PortBindings": bindings}, "ExposedPorts": ports or None}


def _published(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield (container port, host address, host port). For a single container port, the host port may be a range."""
    if is_route(text):
        raise InvalidArgument(
            f'"{text}" is a route, and only services can have routes',
            remedy="Use `pyswarm service create --publish HOST:PORT/https`, or publish a port: -p 8080:80.",
        )
    if "=" in text:
        fields = dict(long_form_fields(text))
        if "target" not in fields or fields.keys() - {"published", "target", "protocol"}:
            raise InvalidArgument(f'invalid port "{text}"', remedy="Use published=PORT,target=PORT[,protocol=udp].")
        text = f"{fields.get('published', '')}:{fields['target']}/{fields.get('protocol', 'tcp')}"
    numbers, _, protocol = text.partition("/")
    rest, _, container_ports = numbers.rpartition(":")
    address, _, host_ports = rest.rpartition(":")
    address, protocol = address.strip("[]"), check_protocol(protocol or "tcp")
    targets = port_range(container_ports, text, remedy=_FORM)
    if host_ports in ("", "0"):
        yield from ((f"{target}/{protocol}", address, "") for target in targets)
        return
    published = port_range(host_ports, text, remedy=_FORM)
    if len(targets) == 1:
        yield f"{targets[0]}/{protocol}", address, host_ports
    elif len(targets) == len(published):
        pairs = zip(targets, published, strict=True)
        yield from ((f"{target}/{protocol}", address, str(port)) for target, port in pairs)
    else:
        raise InvalidArgument(f'port "{text}" has ranges of different length', remedy=_FORM)
