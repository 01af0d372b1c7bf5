"""Parse the bodies of Docker's network requests (pure). The worker or the managers validate the result."""

from typing import NamedTuple

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.networks import BRIDGE, OVERLAY, NetworkSpec, Subnet


class NewNetwork(NamedTuple):
    spec: NetworkSpec
    is_swarm_scoped: bool


def new_network(body: JsonObject) -> NewNetwork:
    """Parse the body of `POST /networks/create`. Raises InvalidArgument, and NotFound for an unknown driver."""
    ipam, scope, driver = body.inner("IPAM"), body.text("Scope"), body.text("Driver")
    driver = BRIDGE if driver in ("", "default") else driver
    if driver not in (BRIDGE, OVERLAY):
        raise NotFound(f'plugin "{driver}" not found', remedy="The network drivers are bridge and overlay.")
    if ipam.text("Driver") not in ("", "default"):
        raise NotFound(f'plugin "{ipam.text("Driver")}" not found', remedy="Leave the IPAM driver out.")
    if body.flag("Ingress"):
        raise InvalidArgument(
            "an ingress network is not supported", remedy="The routing mesh is built in and needs no network."
        )
    if "EnableIPv4" in body and not body.flag("EnableIPv4"):
        raise InvalidArgument(
            "a network without IPv4 is not supported", remedy="With IPv6 enabled, containers get both IPv4 and IPv6."
        )
    if scope not in ("", "local", "swarm") or (scope, driver) == ("local", OVERLAY):
        raise InvalidArgument(f"a {driver} network cannot have scope {scope}", remedy="Leave it out.")
    spec = NetworkSpec(
        name=body.text("Name"),
        labels=body.text_map("Labels"),
        driver=driver,
        options=body.text_map("Options"),
        internal=body.flag("Internal"),
        attachable=body.flag("Attachable"),
        ipv6=body.flag("EnableIPv6"),
        subnets=tuple(subnet for subnet in map(_subnet, ipam.each("Config")) if subnet != Subnet()),
        ipam_options=ipam.text_map("Options"),
        config_only=body.flag("ConfigOnly"),
        config_from=body.inner("ConfigFrom").text("Network"),
    )
    return NewNetwork(spec, driver == OVERLAY or scope == "swarm" or spec.config_only)


def _subnet(body: JsonObject) -> Subnet:
    return Subnet(body.text("Subnet"), body.text("IPRange"), body.text("Gateway"), body.text_map("AuxiliaryAddresses"))
