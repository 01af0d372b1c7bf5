"""Validate and normalize the endpoints in a container's spec (pure)."""

import re
from collections.abc import Sequence
from ipaddress import ip_address

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.validation.network_attachments import alias_problems
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, HOST, NONE
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec
from pyswarm.worker.standalone.networks.driver_options import interface_name_of, link_options_of

OF_CONTAINER = "container:"
NETWORKS_MAX = 64

_HARDWARE_ADDRESS = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


def is_exclusive_mode(network: str) -> bool:
    """Whether this network mode excludes all other networks."""
    return network in (HOST, NONE) or network.startswith(OF_CONTAINER)


def endpoints_of(spec: StandaloneSpec) -> tuple[StandaloneEndpoint, ...]:
    """Return the normalized endpoints of a new container. Raises InvalidArgument."""
    endpoints = tuple(map(normalize, spec.endpoints or (StandaloneEndpoint(),)))
    if len(endpoints) > NETWORKS_MAX:
        raise InvalidArgument(f"too many networks: {len(endpoints)}", remedy=f"Use at most {NETWORKS_MAX}.")
    if endpoints[0].network.startswith(OF_CONTAINER) and (spec.ports or spec.publish_all):
        raise InvalidArgument(
            "conflicting options: port publishing and the container type network mode",
            remedy="Publish the ports of the container whose network it shares.",
        )
    return endpoints


def check_combination(names: Sequence[str]) -> None:
    """Raise InvalidArgument unless one container can be on all these networks."""
    if len(names) > 1 and (mode := next(filter(is_exclusive_mode, names), "")):
        raise InvalidArgument(
            f"container cannot be connected to multiple networks with one of them being {mode}",
            remedy="Specify only that network.",
        )
    if duplicate := next((name for name in names if names.count(name) > 1), ""):
        raise InvalidArgument(f"network {duplicate} is specified multiple times", remedy="Specify it once.")


def check_interface_names(endpoints: Sequence[StandaloneEndpoint]) -> None:
    """Raise InvalidArgument if two endpoints request the same interface name."""
    names = list(filter(None, map(interface_name_of, endpoints)))
    if duplicate := next((name for name in names if names.count(name) > 1), ""):
        raise InvalidArgument(f"two networks have the interface name {duplicate}", remedy="Give each its own name.")


def check_link_local(endpoint: StandaloneEndpoint, network: Network) -> None:
    """Raise InvalidArgument for link-local addresses on a network that is not a Linux bridge."""
    if endpoint.link_local_addresses and not is_standalone_id(network.id):
        raise InvalidArgument(
            f"link-local addresses are not supported on network {network.spec.name}, which is routed",
            remedy="Use a node-local bridge network, or --ip.",
        )


def normalize(endpoint: StandaloneEndpoint) -> StandaloneEndpoint:
    """Return a normalized endpoint. Raises InvalidArgument."""
    if endpoint.network == OF_CONTAINER:
        raise InvalidArgument(
            "invalid container format container:<name|id>", remedy="Add a container's name or ID after the colon."
        )
    interface_name_of(endpoint)
    raise_if_any("container", alias_problems(endpoint.aliases))
    raise_if_any("link", alias_problems([name for link in links_of(endpoint) for name in link]))
    return replace(
        endpoint,
        network=BRIDGE if endpoint.network in ("", "default") else endpoint.network,
        aliases=tuple(dict.fromkeys(endpoint.aliases)),
        address=_address(endpoint.address, 4),
        address6=_address(endpoint.address6, 6),
        hardware_address=_hardware_address(endpoint.hardware_address),
        link_local_addresses=link_options_of(endpoint).link_local,
    )


def check_on_built_in(endpoint: StandaloneEndpoint, name: str) -> None:
    """Raise InvalidArgument for options that only a user-defined network supports."""
    if name not in BUILT_IN and not is_exclusive_mode(name):
        return
    remedy = "Create one: `pyswarm network create NAME`."
    if endpoint.address or endpoint.address6:
        raise InvalidArgument("user specified IP address is supported on user defined networks only", remedy=remedy)
    if endpoint.aliases:
        raise InvalidArgument(
            "network-scoped alias is supported only for containers in user defined networks", remedy=remedy
        )
    if name != BRIDGE and (endpoint.links or endpoint.hardware_address or endpoint.link_local_addresses):
        raise InvalidArgument(
            f"conflicting options: network {name} cannot be combined with links or a mac-address, "
            "or link-local addresses",
            remedy="Remove these options.",
        )


def links_of(endpoint: StandaloneEndpoint) -> tuple[tuple[str, str], ...]:
    """Return (alias, name) of each link. Docker's inspect writes one as "/name:/container/alias"."""
    parts = (link.partition(":") for link in endpoint.links)
    return tuple(((alias or name).rpartition("/")[2], name.removeprefix("/")) for name, _, alias in parts)


def _address(text: str, version: int) -> str:
    if not text:
        return ""
    try:
        address = ip_address(text)
    except ValueError:
        address = None
    if address is None or address.version != version or "%" in text:
        raise InvalidArgument(f"invalid IPv{version} address: {text}", remedy="Omit the prefix length.")
    return str(address)


def _hardware_address(text: str) -> str:
    normalized = text.lower().replace("-", ":")
    if text and (
        not _HARDWARE_ADDRESS.fullmatch(normalized) or int(normalized[:2], 16) & 1 or not normalized.strip("0:")
    ):
        raise InvalidArgument(f"invalid MAC address {text}", remedy="Use a unicast address, such as 02:42:ac:11:00:02.")
    return normalized
