"""Validation of networks, of services' network attachments, and of the cluster's network settings."""

from typing import Any

import pytest
from lib.specs.builders import a_port, a_service_spec
from msgspec.structs import replace

from pyswarm.common.validation.network import validate_network
from pyswarm.common.validation.specs import validate_cluster_spec, validate_service_spec
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import MTU_OPTION, NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.spec import ClusterSpec, ContainerSpec, ServiceSpec
from pyswarm.proto.model.states import PublishMode

V4, V6 = "10.1.0.0/24", "fd00:1::/64"


def within(*subnets: Subnet | str, **more: Any) -> dict[str, Any]:
    return {"subnets": tuple(Subnet(each) if isinstance(each, str) else each for each in subnets), **more}


@pytest.mark.parametrize(
    "members",
    [
        {"name": "my.net_1-a"},
        {"name": "s" * 63 + "_default"},
        {"driver": "bridge", "internal": True, "attachable": True, "options": {MTU_OPTION: "0"}},
        {"options": {"encrypted": "", MTU_OPTION: "1400", "com.docker.network.driver.overlay.vxlanid_list": "7"}},
        within(Subnet(V4, "10.1.0.128/25", "10.1.0.254", {"printer": "10.1.0.7"})),
        within(Subnet(V6, gateway="fd00:1::1"), "192.168.0.0/29", ipv6=True),
        within(V4, config_only=True),
        {"config_from": "base", "attachable": True},
    ],
)
def test_valid_networks_are_accepted(members: dict[str, Any]):
    validate_network(NetworkSpec(**{"name": "net", **members}))


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"name": ""}, "name is missing"),
        *[({"name": name}, "pre-defined") for name in ("bridge", "Host", "none", "ingress", "docker_gwbridge")],
        *[({"name": name}, "not valid") for name in ("-a", "a b", "a/b", "a\n", "a" * 129)],
        ({"labels": {"": "x"}}, "invalid label name"),
        ({"labels": {"long": "x" * 70_000}}, "too large"),
        ({"driver": "macvlan"}, "unknown network driver 'macvlan'"),
        ({"driver": "bridge", "options": {"encrypted": ""}}, "cannot be encrypted"),
        *[({"options": {MTU_OPTION: mtu}}, "invalid MTU") for mtu in ("", "x", "-1", "67", "65536")],
        ({"ipv6": True, "options": {MTU_OPTION: "1279"}}, "from 1280"),
        *[(within(text), "invalid subnet") for text in ("10.1.0.0", "10.1.0.0/33", "x/8", "10.1.0.0/255.0.0.0")],
        (within("10.1.0.5/24"), "Write 10.1.0.0/24"),
        (within("127.0.0.0/24"), "loopback"),
        (within("0.0.0.0/0"), "overlaps"),
        (within("169.254.1.0/24"), "link-local"),
        (within("fe80::/64", ipv6=True), "link-local"),
        (within("224.1.0.0/16"), "multicast"),
        (within("240.0.0.0/24"), "class E"),
        (within("10.1.0.0/30"), "too small"),
        (within(V4, "10.2.0.0/24"), "only one IPv4 subnet"),
        (within(V6), "IPv6 is disabled"),
        (within(Subnet(gateway="10.1.0.1")), "has no subnet"),
        *[(within(Subnet(V4, text)), "is not within") for text in ("10.2.0.0/25", "10.1.0.0/16", V6)],
        *[(within(Subnet(V4, gateway=at)), "not a host address") for at in ("10.2.0.1", "10.1.0.255", "fd00::1")],
        (within(Subnet(V4, gateway="10.1.0.1/24")), "invalid IP address"),
        (within(Subnet(V4, "", "10.1.0.9", {"printer": "10.1.0.9"})), "are both 10.1.0.9"),
        (within(Subnet(V4, aux_addresses={"printer": "10.1.0.1"})), "are both 10.1.0.1"),
        (within(Subnet(V6, gateway="fd00:1::9"), ipv6=True), "does not match the IPv4 gateway"),
        (within(Subnet(V6, "fd00:1::/80"), ipv6=True), "which are supported only for IPv4"),
        ({"config_only": True, "config_from": "base"}, "cannot take its configuration"),
        ({"config_only": True, "attachable": True}, "cannot be internal or attachable"),
        (within(V4, config_from="base"), "they come from base"),
    ],
)
def test_invalid_networks_are_rejected(members: dict[str, Any], message: str):
    with pytest.raises(InvalidArgument, match=message):
        validate_network(NetworkSpec(**{"name": "net", **members}))


def with_aliases(network: str, *aliases: str) -> ServiceSpec:
    spec = a_service_spec()
    references = (NetworkReference(network_name=network, aliases=aliases),)
    return replace(spec, task_template=replace(spec.task_template, networks=references))


@pytest.mark.parametrize(
    "spec",
    [
        with_aliases("net", "db", "_ldap.example.org"),
        a_service_spec(networks=("host",), ports=(a_port(mode=PublishMode.INGRESS),)),
        a_service_spec(networks=("a", "b"), endpoint_mode="", container=ContainerSpec(sysctls={"net.core.x": "1"})),
    ],
)
def test_valid_references_are_accepted(spec: ServiceSpec):
    validate_service_spec(spec)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (a_service_spec(networks=("net", "NET")), "twice"),
        (a_service_spec(networks=("",)), "has no name"),
        (a_service_spec(networks=("ingress",)), "ingress network"),
        (a_service_spec(networks=("bridge", "net")), "cannot be combined with other networks"),
        (a_service_spec(networks=("none",), ports=(a_port(),)), "cannot publish ports"),
        (a_service_spec(networks=("host",), container=ContainerSpec(sysctls={"net.core.x": "1"})), "the node itself"),
        (a_service_spec(networks=tuple(f"n{n}" for n in range(65))), "at most 64"),
        (with_aliases("host", "db"), "does not support aliases"),
        (with_aliases("net", *(f"a{n}" for n in range(257))), "at most 256"),
        *[(with_aliases("net", alias), "not a valid DNS name") for alias in ("", "a b", "a..b", ".a", "a" * 254)],
    ],
)
def test_invalid_references_are_rejected(spec: ServiceSpec, message: str):
    with pytest.raises(InvalidArgument, match=message):
        validate_service_spec(spec)


def test_a_cluster_may_have_custom_pools_port_and_entry_nodes():
    pools, entries = ("172.20.0.0/16", "192.168.8.0/24"), ("node.labels.edge==yes",)
    validate_cluster_spec(
        ClusterSpec(default_address_pools=pools, subnet_size=24, data_path_port=1024, mesh_nodes=entries)
    )


@pytest.mark.parametrize(
    ("members", "message"),
    [
        *[({"data_path_port": port}, "from 1024 to 49151") for port in (-1, 1023, 49152)],
        *[({"subnet_size": size}, "from 8 to 29") for size in (-1, 7, 30)],
        ({"default_address_pools": ("10.0.0.0/24",)}, "smaller than one subnet of /20"),
        ({"default_address_pools": ("10.0.0.0/8", "10.1.0.0/16")}, "overlap"),
        ({"default_address_pools": ("fd00::/8",)}, "is not IPv4"),
        ({"default_address_pools": ("127.0.0.0/8",)}, "loopback"),
        ({"mesh_nodes": ("edge",)}, "edge"),
    ],
)
def test_invalid_cluster_settings_are_rejected(members: dict[str, Any], message: str):
    with pytest.raises(InvalidArgument, match=message):
        validate_cluster_spec(ClusterSpec(**members))
