"""Which subnets, addresses and ports standalone containers get, and which specs are rejected."""

from ipaddress import IPv4Network, ip_network
from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.node_config.docker_checks import AddressPool
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, PermissionDenied, ResourceExhausted, SwarmError
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneSpec
from pyswarm.worker.standalone.networks import ports, validation
from pyswarm.worker.standalone.networks.addresses import address6_on, address_on, requested_address
from pyswarm.worker.standalone.networks.catalogue import Catalogue
from pyswarm.worker.standalone.networks.driver_options import ICC_OPTION, IFNAME_OPTION, NAME_OPTION, SYSCTLS_OPTION
from pyswarm.worker.standalone.networks.subnets import allocate_subnets

ID = "ab" * 32


def test_an_allocated_subnet_avoids_other_networks_and_the_hosts_routes() -> None:
    taken, routed = {IPv4Network("172.18.4.0/24"): "other"}, [IPv4Network("172.19.0.0/16")]
    assert allocate_subnets(NetworkSpec("n", ipv6=True), ID, taken=dict(taken), routed=routed) == (
        Subnet("172.20.0.0/16", gateway="172.20.0.1"),
        Subnet("fdab:abab:abab::/64", gateway="fdab:abab:abab::1"),
    )
    with pytest.raises(ResourceExhausted, match="fully subnetted"):
        allocate_subnets(
            NetworkSpec("n"), ID, taken={}, routed=[IPv4Network("172.16.0.0/12"), IPv4Network("192.168.0.0/16")]
        )


def test_a_named_subnet_may_lie_within_a_route_and_never_hides_one() -> None:
    spec = NetworkSpec("n", subnets=(Subnet("10.5.0.0/16"),))
    assert allocate_subnets(spec, ID, taken={}, routed=[IPv4Network("10.0.0.0/8")])[0].gateway == "10.5.0.1"
    with pytest.raises(PermissionDenied, match="Pool overlaps"):
        allocate_subnets(spec, ID, taken={}, routed=[IPv4Network("10.5.1.0/24")])


def test_allocated_addresses_come_from_the_ip_range_and_explicit_ones_from_the_whole_subnet() -> None:
    first = Subnet("10.0.0.0/24", "10.0.0.0/30", "10.0.0.1", {"printer": "10.0.0.2"})
    network = Network(ID, spec=NetworkSpec("n"), subnets=(first, Subnet("fd00::/64")))
    assert address_on(network, StandaloneEndpoint(), ()) == "10.0.0.3"
    assert address_on(network, StandaloneEndpoint(address="10.0.0.16"), ()) == "10.0.0.16"
    refused = (
        (StandaloneEndpoint(), "no available IPv4 addresses"),
        (StandaloneEndpoint(address="10.0.0.2"), "Address already in use"),
        (StandaloneEndpoint(address="10.0.0.255"), "does not belong"),
        (StandaloneEndpoint(address6="fd01::10"), "does not belong"),
    )
    for endpoint, words in refused:
        with pytest.raises(SwarmError, match=words):
            address_on(network, endpoint, {"10.0.0.3"})


def test_on_a_clusters_network_the_ipv6_address_stands_for_the_ipv4_address_at_its_offset() -> None:
    network = Network("n" * 25, spec=NetworkSpec("n"), subnets=(Subnet("10.0.0.0/24"), Subnet("fd00::/64")))
    assert requested_address(network, StandaloneEndpoint(address6="fd00::10")) == "10.0.0.16"
    with pytest.raises(InvalidArgument, match="is not supported"):
        requested_address(network, StandaloneEndpoint(address="10.0.0.10", address6="fd00::10"))


def test_ipv6_addresses_follow_from_ipv4_unless_requested_taken_or_out_of_range() -> None:
    def allocated(second: Subnet, requested: str = "", used: tuple[str, ...] = ()) -> str:
        network = Network(ID, spec=NetworkSpec("n"), subnets=(Subnet("10.0.0.0/16", gateway="10.0.0.1"), second))
        return address6_on(network, StandaloneEndpoint(address6=requested), "10.0.1.5", used)

    plain = Subnet("fd00::/64", gateway="fd00::1")
    assert allocated(plain) == ""
    assert allocated(plain, "fd00::77") == "fd00::77"
    assert allocated(plain, used=("fd00::105",)) == "fd00::2"
    assert allocated(Subnet("fd00::/120", gateway="fd00::1")) == "fd00::2"
    assert allocated(Subnet("fd00::/64", "fd00::1:0/112", "fd00::1:0", {"a": "FD00::1:1"})) == "fd00::1:2"
    with pytest.raises(AlreadyExists, match="Address already in use"):
        allocated(plain, "fd00::1")


def test_configured_pools_replace_the_defaults_of_their_ip_version() -> None:
    pools = (AddressPool("10.210.0.0/23", 24), AddressPool("fd00::/8", 64), AddressPool("10.211.0.0/16", 26))
    spec, taken = NetworkSpec("n", ipv6=True), {ip_network("10.210.0.128/25"): "a", ip_network("fd00::/9"): "b"}
    assert [each.subnet for each in allocate_subnets(spec, ID, taken=taken, routed=(), pools=pools)] == [
        "10.210.1.0/24",
        "fd80::/64",
    ]
    routed = [IPv4Network("10.210.0.0/16")]
    assert allocate_subnets(spec, ID, taken={}, routed=routed, pools=pools)[0].subnet == "10.211.0.0/26"
    assert allocate_subnets(spec, ID, taken={}, routed=(), pools=pools[1:2])[0].subnet == "172.18.0.0/16"
    with pytest.raises(ResourceExhausted, match="default-address-pools"):
        allocate_subnets(spec, ID, taken={}, routed=routed, pools=pools[:1])


def chosen(*wished: PortBinding, taken: tuple[tuple[str, str, int], ...] = (), has_ipv6: bool = False) -> list[str]:
    chooser = ports.PortChooser(taken, lambda *_: "", next_free=ports.FREE_PORTS[-1])
    found = chooser.choose(
        ports.requested_ports(StandaloneSpec(ports=wished), ()), default_address="", has_ipv6=has_ipv6
    )
    return [f"{port.host_address} {port.host_port}>{port.target_port}" for port in found]


def test_free_ports_are_allocated_round_robin_and_avoid_explicit_ones() -> None:
    wished = PortBinding("", 1), PortBinding("", 2), PortBinding("", 3, "", 32768)
    assert chosen(*wished) == ["0.0.0.0 32768>3", "0.0.0.0 60999>1", "0.0.0.0 32769>2"]


def test_a_port_has_one_holder_for_each_address_and_protocol() -> None:
    taken = (("tcp", "127.0.0.1", 80), ("udp", "0.0.0.0", 80))
    assert chosen(PortBinding("tcp", 1, "127.0.0.2", 80), taken=taken) == ["127.0.0.2 80>1"]
    with pytest.raises(AlreadyExists, match=r"Bind for 0\.0\.0\.0:80 failed: port is already allocated\n.*service"):
        chosen(PortBinding("tcp", 1, "", 80), taken=taken)


def test_ports_are_open_for_ipv6_where_the_container_has_it_or_an_ipv6_address_is_given() -> None:
    assert chosen(PortBinding("", 1, "", 80), has_ipv6=True) == ["0.0.0.0 80>1", ":: 80>1"]
    assert chosen(PortBinding("", 1, "", 80)) == ["0.0.0.0 80>1"]
    assert chosen(PortBinding("", 1, "0.0.0.0", 80), PortBinding("", 1, "::", 80)) == ["0.0.0.0 80>1", ":: 80>1"]


def test_ports_that_cannot_be_relayed_are_refused_unless_they_are_published_for_ipv4_too() -> None:
    many = [PortBinding("", n, "::", n) for n in range(1, ports.RELAYED_PORTS_MAX + 2)]
    for over_ipv6, words in (([PortBinding("sctp", 1, "::", 80)], "SCTP"), (many, "the limit is")):
        with pytest.raises(InvalidArgument, match=words):
            chosen(*over_ipv6)
        over_ipv4 = [PortBinding(port.protocol, port.target_port, "0.0.0.0", port.host_port) for port in over_ipv6]
        assert chosen(*over_ipv4, *over_ipv6) == chosen(*over_ipv4)


@pytest.mark.parametrize(
    ("asked", "words"),
    [
        ({"ports": (PortBinding("tcp; flush ruleset", 80),)}, "invalid port"),
        ({"ports": (PortBinding("tcp", 80, "", 9, 8),)}, "invalid port"),
        ({"ports": (PortBinding("tcp", 80, "fd00::1%a }"),)}, "invalid IP address"),
        ({"exposed_ports": ("70000/tcp",), "publish_all": True}, "invalid port"),
        ({"endpoints": (StandaloneEndpoint("n", address="fd00::1"),)}, "invalid IPv4"),
        ({"endpoints": (StandaloneEndpoint("n", hardware_address="01:00:00:00:00:01"),)}, "invalid MAC"),
        ({"endpoints": (StandaloneEndpoint("n", links=("a:b\nc",)),)}, "not a valid DNS name"),
        ({"endpoints": (StandaloneEndpoint("n", link_local_addresses=("10.0.0.1",)),)}, "invalid link-local"),
        ({"endpoints": (StandaloneEndpoint("n", options={IFNAME_OPTION: "../all"}),)}, "invalid option"),
        ({"endpoints": (StandaloneEndpoint("n", options={SYSCTLS_OPTION: "net.ipv4.ip_forward=1"}),)}, "unrecognised"),
        ({"endpoints": (StandaloneEndpoint("n", options={SYSCTLS_OPTION: "net.ipv4./.IFNAME.a=1"}),)}, "unrecognised"),
        ({"endpoints": (StandaloneEndpoint("container:a"),), "publish_all": True}, "conflicting options"),
    ],
)
def test_invalid_options_are_refused_at_create(asked: dict[str, Any], words: str) -> None:
    spec = StandaloneSpec(**asked)
    with pytest.raises(InvalidArgument, match=words):
        _ = validation.endpoints_of(spec), ports.requested_ports(spec, ())


async def test_a_networks_bridge_options_are_checked_and_unknown_ones_are_warned_of(tmp_path: Path) -> None:
    catalogue = Catalogue(tmp_path / "networks", "")
    _, warnings = await catalogue.create(NetworkSpec("a", options={NAME_OPTION: "shop0", "other": "1"}), ())
    assert warnings == ["network a: these options are stored but have no effect: other"]
    refused = (
        ({NAME_OPTION: "shop0"}, "in use by network a"),
        ({NAME_OPTION: 'a" accept'}, "invalid option"),
        ({NAME_OPTION: "pyswarm0"}, "invalid option"),
        ({ICC_OPTION: "maybe"}, "invalid option"),
    )
    for options, words in refused:
        with pytest.raises(SwarmError, match=words):
            await catalogue.create(NetworkSpec("b", options=options), ())


async def test_networks_outlast_their_worker_and_avoid_the_clusters(tmp_path: Path) -> None:
    first = Catalogue(tmp_path / "networks", "")
    of_cluster = [Network("c", spec=NetworkSpec("wide"), subnets=(Subnet("172.16.0.0/12"),))]
    (kept, _), (gone, _) = [await first.create(NetworkSpec(name), of_cluster) for name in ("kept", "gone")]
    assert kept.subnets[0].subnet.startswith("192.168.")
    await first.remove(gone)
    with pytest.raises(AlreadyExists):
        await first.create(NetworkSpec("wide"), of_cluster)
    second = Catalogue(tmp_path / "networks", "")
    assert [each.spec.name for each in second.all()] == ["bridge", "host", "kept", "none"]
    assert second.find(kept.id[:12]) == kept
