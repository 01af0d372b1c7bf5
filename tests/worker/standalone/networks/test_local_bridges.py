"""A local network is a Linux bridge, as in Docker, with the options of Docker's driver. On a real kernel."""

import re
import socket
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.firewall_probes import datagram_arrives, is_closed, is_open, run_in
from lib.network.mesh_machines import ANSWER_SECONDS, ip_batch, set_sysctl, socket_in
from lib.network.routed_node import LAN, LAN6, NODE, RoutedNode, container_id, published

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import MTU_OPTION, Subnet
from pyswarm.proto.model.standalone import StandaloneEndpoint
from pyswarm.worker.dns import answers, wire
from pyswarm.worker.dns.names_file import Reader
from pyswarm.worker.network.node.sandboxes import SandboxFiles
from pyswarm.worker.standalone.networks import driver_options as options

pytestmark = [pytest.mark.kernel, pytest.mark.long]

DNS = "127.0.0.11"

with_and_without_br_netfilter = pytest.mark.parametrize("bridge_netfilter", [0, 1])


def set_bridge_netfilter(node: RoutedNode, value: int) -> None:
    node.command("sysctl", "-e", *(f"net.bridge.bridge-nf-call-{each}tables={value}" for each in ("ip", "ip6")))


def routes(inside: Path) -> list[str]:
    return [" ".join(line.split()[:5]) for line in run_in(inside, "ip", "route").splitlines()]


def reaches_dns(node: RoutedNode, inside: Path) -> bool:
    with socket_in(node.paths.overlay_namespace, DNS, port=53) as server, socket_in(inside, DNS) as client:
        server.listen()
        return client.connect_ex((DNS, 53)) == 0


def source_seen(client: Path, address: str, server: Path) -> str:
    with socket_in(server, address, socket.SOCK_DGRAM, port=90) as receiver:
        with socket_in(client, address, socket.SOCK_DGRAM) as sender:
            sender.sendto(b"?", (address, 90))
        receiver.settimeout(ANSWER_SECONDS)
        return str(receiver.recvfrom(1)[1][0])


@with_and_without_br_netfilter
def test_containers_share_a_link_and_can_route_through_each_other(node: RoutedNode, bridge_netfilter: int):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            app, vpn = await node.start("app", "user"), await node.start("vpn", "user")
            set_bridge_netfilter(node, bridge_netfilter)
            assert routes(app) == ["default via 172.18.0.1 dev eth0", "172.18.0.0/16 dev eth0 proto kernel"]
            assert "inet 172.18.0.2/16 brd 172.18.255.255" in run_in(app, "ip", "address")
            assert "eth1" not in run_in(app, "ip", "link")
            assert reaches_dns(node, app)

            ip_batch(vpn, "address add 192.168.172.1/24 dev lo", "address add 172.18.9.9/16 dev eth0")
            ip_batch(app, "route add 192.168.172.0/24 via 172.18.0.3")
            assert is_open(app, "192.168.172.1", 80, vpn)
            assert source_seen(app, "192.168.172.1", vpn) == "172.18.0.2"
            assert is_open(app, "172.18.9.9", 80, vpn)
            assert is_open(node.host, "172.18.9.9", 80, vpn)

            with socket_in(vpn, "0.0.0.0", socket.SOCK_DGRAM, port=91) as receiver:
                receiver.setsockopt(socket.SOL_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.2.3") + bytes(4))
                with socket_in(app, "0.0.0.0", socket.SOCK_DGRAM) as sender:
                    sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                    for address in ("172.18.255.255", "255.255.255.255", "239.1.2.3"):
                        sender.sendto(address.encode(), (address, 91))
                        assert receiver.recv(99).decode() == address

    node.run(scenario)


@with_and_without_br_netfilter
def test_networks_meet_only_at_published_ports_and_internal_ones_only_reply(node: RoutedNode, bridge_netfilter: int):
    async def scenario() -> None:
        async with node.worker():
            for name in ("a", "b"):
                await node.create_network(name)
            await node.create_network("internal", internal=True)
            names = ("a", "b", "bridge", "internal")
            inside = {name: await node.start(name, name, ports=published(8080 + n)) for n, name in enumerate(names)}
            set_bridge_netfilter(node, bridge_netfilter)
            for number, server in enumerate(names):
                for client in set(names) - {server}:
                    assert not datagram_arrives(
                        inside[client], node.bridge_address(server), 80, inside[server], expect=False
                    ), (client, server)
                for client in names[:3]:
                    assert is_open(inside[client], NODE, 8080 + number, inside[server], 80), (client, server)
            for address, port, server in ((LAN, 80, node.lan), (NODE, 80, node.host), (NODE, 8080, inside["a"])):
                assert is_closed(inside["internal"], address, port, server, 80)
            peer = await node.start("peer", "internal")
            assert routes(peer) == ["172.20.0.0/16 dev eth0 proto kernel"]
            assert is_open(peer, node.bridge_address("internal"), 80, inside["internal"])
            assert reaches_dns(node, peer)

    node.run(scenario)


@with_and_without_br_netfilter
def test_a_container_gets_past_its_bridge_only_with_an_address_of_its_network(node: RoutedNode, bridge_netfilter: int):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            app = await node.start("app", "user")
            set_bridge_netfilter(node, bridge_netfilter)
            for source, passes in (("172.18.7.7", True), ("10.8.0.2", False), (DNS, False), ("127.0.0.5", False)):
                for address, server in ((LAN, node.lan), (NODE, node.host)):
                    arrives = datagram_arrives(app, address, 80, server, source=(source, 0), expect=passes)
                    assert arrives == passes, (source, address)
            for address in ("127.0.0.5", DNS):
                ip_batch(app, f"route replace {address} via 172.18.0.1 src 172.18.0.2 table local")
                assert is_closed(app, address, 80, node.host), "the host's loopback"

    node.run(scenario)


def test_a_flushed_ruleset_opens_no_bridge(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            for name in ("a", "b"):
                await node.create_network(name)
            a, b = await node.start("a", "a"), await node.start("b", "b")
        node.command("nft", "flush", "ruleset")
        for client in (node.lan, b):
            assert is_closed(client, "172.18.0.2", 80, a)
        assert is_open(node.host, "172.18.0.2", 80, a)

    node.run(scenario)


def test_a_worker_removes_the_bridges_of_containers_that_it_has_no_record_of(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            await node.start("lost", "user")
        SandboxFiles(node.paths).remove(container_id("lost"))
        async with node.worker():
            await node.start("plain")
            assert not re.search(r": (br-|veth)", node.command("ip", "link"))
            assert "pyswarm_bridges" not in node.command("nft", "list", "tables")

    node.run(scenario)


def test_a_firewall_that_drops_forwarded_packets_passes_those_of_local_networks(node: RoutedNode):
    async def scenario() -> None:
        node.command("iptables", "-P", "FORWARD", "DROP")
        async with node.worker():
            await node.create_network("user")
            web, other = await node.start("web", "user", ports=published(8080)), await node.start("other", "user")
            assert is_open(node.lan, NODE, 8080, web, 80)
            assert is_open(web, LAN, 80, node.lan)
            assert is_open(other, "172.18.0.2", 80, web)
            assert reaches_dns(node, web)

    node.run(scenario)


@with_and_without_br_netfilter
def test_the_options_of_the_bridge_driver_take_effect(node: RoutedNode, bridge_netfilter: int):
    async def scenario() -> None:
        given = {
            options.NAME_OPTION: "shop0",
            MTU_OPTION: "1200",
            options.ICC_OPTION: "false",
            options.MASQUERADE_OPTION: "false",
            options.BINDING_OPTION: "127.0.0.1",
        }
        async with node.worker():
            await node.create_network("shop", options=given)
            web, other = await node.start("web", "shop", ports=published(8080)), await node.start("other", "shop")
        set_bridge_netfilter(node, bridge_netfilter)
        async with node.worker() as own:
            assert "mtu 1200" in node.command("ip", "link", "show", "shop0")
            assert "mtu 1200" in run_in(web, "ip", "link", "show", "eth0")
            assert is_closed(other, "172.18.0.2", 80, web)
            ip_batch(other, "route add 172.18.0.2 via 172.18.0.1")
            assert is_closed(other, "172.18.0.2", 80, web)
            assert reaches_dns(node, other)
            assert source_seen(web, LAN, node.lan) == "172.18.0.2"
            assert is_open(web, LAN, 80, node.lan)
            assert is_closed(node.lan, "172.18.0.2", 80, web)
            assert is_open(node.host, "127.0.0.1", 8080, web, 80)
            assert is_closed(node.lan, NODE, 8080, web, 80)
            for name in ("web", "other"):
                await own.leave(container_id(name))
            assert "shop0" not in node.command("ip", "link")
            assert "172.18" not in node.command("ip", "address")
            assert reaches_dns(node, await node.restart("web"))

    node.run(scenario)


@pytest.mark.parametrize("network", ["user", "bridge"])
def test_an_endpoint_names_its_interface_and_sets_its_sysctls_and_link_local_addresses(node: RoutedNode, network: str):
    def endpoint(sysctls: str) -> StandaloneEndpoint:
        given = {options.IFNAME_OPTION: "lan", options.SYSCTLS_OPTION: sysctls}
        return StandaloneEndpoint(network, options=given, link_local_addresses=("169.254.7.7", "fe80::77"))

    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            web = await node.start("web", endpoint("net.ipv4.conf.IFNAME.log_martians=1"))
            assert run_in(web, "sysctl", "-n", "net.ipv4.conf.lan.log_martians") == "1\n"
            assert "fe80::77/64" in run_in(web, "ip", "address", "show", "lan")
            other = await node.start("other", StandaloneEndpoint(network, link_local_addresses=("169.254.7.8",)))
            assert is_open(other, "169.254.7.7", 80, web)
            with pytest.raises(InvalidArgument, match=r"IFNAME\.unknown=1 on interface lan"):
                await node.start("wrong", endpoint("net.ipv4.conf.IFNAME.unknown=1"))
            assert len(list(node.paths.run.glob("netns/*"))) == 2

    node.run(scenario)


def test_an_ipv6_subnet_has_its_own_gateway_range_and_requested_addresses(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await node.create_network(
                "user", ipv6=True, subnets=(Subnet("fd00:5::/64", "fd00:5::1:0/112", "fd00:5::fe"),)
            )
            db = await node.start("db", StandaloneEndpoint("user", address="172.18.0.10", address6="fd00:5::10"))
            web = await node.start("web", "user")
            (link,) = own.links_of(container_id("web"), node.specs["web"])
            assert (link.address6, link.gateway6) == ("fd00:5::1:0/64", "fd00:5::fe")
            assert "default via fd00:5::fe" in run_in(web, "ip", "-6", "route")
            assert is_open(web, "fd00:5::10", 80, db)
            assert source_seen(web, LAN6, node.lan) == "fd09::1"
            with closing(Reader(node.paths.names_file)) as reader:
                client = reader.zone().client("172.18.0.2")
            assert client is not None
            answer = answers.decide(client, b"db", wire.AAAA)
            assert answer is not None
            assert answer.values == [socket.inet_pton(socket.AF_INET6, "fd00:5::10")]

    node.run(scenario)


def test_a_requested_address_stays_reserved_while_its_container_is_stopped(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await node.create_network("user", ipv6=True, subnets=(Subnet("fd00:5::/64"),))
            await node.start("fixed", StandaloneEndpoint("user", address="172.18.0.2", address6="fd00:5::3"))
            await own.leave(container_id("fixed"))
            await node.start("early", "user")
            assert (node.bridge_address("early"), node.bridge_address("early", ipv6=True)) == (
                "172.18.0.3",
                "fd00:5::2",
            )
            await node.restart("fixed")
            assert node.bridge_address("fixed") == "172.18.0.2"

    node.run(scenario)


def test_the_default_route_and_published_ports_move_to_the_first_network_that_is_not_internal(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await node.create_network("internal", internal=True)
            await node.create_network("user")
            web, id = await node.start("web", "internal", ports=published(8080)), container_id("web")
            set_sysctl(web, "ipv4/conf/all/rp_filter", 1)
            spec = node.specs["web"]
            for connects, name, gateway in (
                (True, "user", "172.19.0.1"),
                (True, "bridge", "172.30.0.1"),
                (False, "bridge", "172.19.0.1"),
                (False, "user", "172.18.0.1"),
            ):
                spec = await (
                    own.connect(id, spec, StandaloneEndpoint(name)) if connects else own.disconnect(id, spec, name)
                )
                assert [route.split()[2] for route in routes(web) if "default" in route] == [gateway]
                assert is_open(node.lan, NODE, 8080, web, 80)
                assert reaches_dns(node, web)

    node.run(scenario)
