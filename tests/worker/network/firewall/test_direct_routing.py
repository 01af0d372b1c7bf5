"""A neighbour that routes through a node reaches published ports and nothing else."""

import socket
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.firewall_probes import answers_ping, datagram_arrives, is_closed, is_open
from lib.network.mesh_machines import CLIENT, Machines, ask, ip_batch, set_sysctl, socket_in
from lib.network.routed_node import LAN, LAN6, NODE, NODE6, NODE_PRIVATE, RoutedNode, container_id, published

from pyswarm.proto.model.network_views import Share
from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.network.host.ipam import SUBNET6
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.host.path_addresses import path_address
from pyswarm.worker.network.host.plan import IPV4

pytestmark = [pytest.mark.kernel, pytest.mark.long]


def test_no_kind_of_container_is_reachable_at_its_own_address(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            await node.create_network("internal", internal=True, ipv6=True)
            targets = {}
            for number, network in enumerate(("bridge", "user", "internal")):
                inside = await node.start(network, network, ports=published(8080 + number))
                assert is_open(node.lan, NODE, 8080 + number, inside, 80), network
                targets[node.bridge_address(network)] = inside
                if network != "bridge":
                    assert is_open(node.lan, NODE6, 8080 + number, inside, 80), network
                    targets[node.bridge_address(network, ipv6=True)] = inside
            task = await node.networks.host.attach("task", AttachOptions(blocks_icc=True))
            targets[task.address] = task.namespace
            for address, inside in targets.items():
                assert is_closed(node.lan, address, 80, inside), f"the target of a published port at {address}"
                assert not answers_ping(node.lan, address, expect=False), address

    node.run(scenario)


@pytest.mark.parametrize("bridge_netfilter", [0, 1])
def test_outbound_hairpin_and_local_traffic_and_icmp_errors_pass(node: RoutedNode, bridge_netfilter: int):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            web = await node.start("web", "user", ports=published(8080))
            other = await node.start("other", "user")
            for version in ("ip", "ip6"):
                node.command("sysctl", "-e", f"net.bridge.bridge-nf-call-{version}tables={bridge_netfilter}")
            for own, lan in ((NODE, LAN), (NODE6, LAN6)):
                # First, while the node has to resolve the container's hardware address.
                assert datagram_arrives(other, own, 8080, web, target_port=80, expect=True)
                assert all(is_open(client, own, 8080, web, 80) for client in (web, other, node.host))
                assert is_open(web, lan, 90, node.lan)
                assert answers_ping(web, lan, expect=True)
                with socket_in(web, lan, socket.SOCK_DGRAM) as client:
                    client.connect((lan, 9))
                    client.send(b"?")
                    with pytest.raises(ConnectionRefusedError):
                        client.recv(1)
            assert is_open(node.host, node.bridge_address("web"), 81, web)
            assert is_open(node.host, "127.0.0.1", 8080, web, 80)

    node.run(scenario)


def test_gateway_addresses_answer_containers_and_the_node_only(node: RoutedNode):
    """A resolver or a database of the machine may listen there for its containers, and ports may be published there."""

    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            web = await node.start("web", "user")
            (presence,) = node.networks.standalone.by_id.values()
            await node.networks.host.attach("task", AttachOptions(has_ipv6=True))
            of_network = (presence.attachments[0].network.gateway, presence.attachments[0].gateway6)
            for gateway in (node.networks.host.gateway, *of_network, str(SUBNET6.network_address + 1)):
                assert is_open(web, gateway, 53, node.host)
                assert is_open(node.host, gateway, 54, node.host)
                assert is_closed(node.lan, gateway, 53, node.host), gateway
                assert not answers_ping(node.lan, gateway, expect=False)
            assert is_open(node.lan, NODE, 53, node.host), "the machine's own services are not our business"

    node.run(scenario)


def test_a_port_on_one_address_is_closed_on_other_interfaces(node: RoutedNode):
    async def scenario() -> None:
        node.command("ip", "address", "add", "10.7.0.7/32", "dev", "lo")
        async with node.worker():
            await node.create_network("user", ipv6=True)
            ports = (*published(8080, NODE_PRIVATE), *published(8080, "fd08::1"), *published(8081, "10.7.0.7"))
            web = await node.start("web", "user", ports=ports)
            for address in (NODE_PRIVATE, "fd08::1"):
                assert is_open(node.private, address, 8080, web, 80)
                assert is_closed(node.lan, address, 8080, web, 80)
            assert is_closed(node.lan, NODE, 8080, web, 80)
            assert is_open(node.lan, "10.7.0.7", 8081, web, 80), "an address on the loopback is there to be routed to"

    node.run(scenario)


@pytest.mark.parametrize("route_localnet", [0, 1])
def test_packets_for_the_loopback_address_reach_no_container(node: RoutedNode, route_localnet: int):
    async def scenario() -> None:
        set_sysctl(node.host, "ipv4/conf/all/route_localnet", route_localnet)
        # The neighbour's own loopback is down, so it sends these to its default gateway.
        set_sysctl(node.lan, "ipv4/conf/all/route_localnet", 1)
        async with node.worker():
            web = await node.start("web", ports=published(8080, "127.0.0.1"))
            task = await node.networks.host.attach("task")
            await node.networks.publish("task", [("tcp", 8081, 80), ("udp", 8081, 80)])
            for port, inside in ((8080, web), (8081, task.namespace)):
                assert is_open(node.host, "127.0.0.1", port, inside, 80)
                assert is_closed(node.lan, "127.0.0.1", port, inside, 80)
            assert is_closed(node.lan, NODE, 8080, web, 80)

    node.run(scenario)


def test_a_neighbour_cannot_use_a_container_address_as_its_source(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            web, other = await node.start("web", "user", ports=published(8080)), await node.start("other", "user")
            await node.start("plain")
            assert datagram_arrives(node.lan, NODE, 8080, web, target_port=80, source=("10.9.0.77", 0), expect=True)
            for address, source in (
                (NODE, node.bridge_address("other")),
                (NODE, node.bridge_address("plain")),
                (NODE6, node.bridge_address("other", ipv6=True)),
            ):
                assert not datagram_arrives(
                    node.lan, address, 8080, web, target_port=80, source=(source, 0), expect=False
                )
                assert not datagram_arrives(node.lan, address, 53, node.host, source=(source, 0), expect=False)
            for address, is_ipv6 in ((NODE, False), (NODE6, True)):
                flow = (node.bridge_address("other", ipv6=is_ipv6), 4000)
                assert datagram_arrives(other, address, 8080, web, target_port=80, source=flow, expect=True)
                assert not datagram_arrives(node.lan, address, 8080, web, target_port=80, source=flow, expect=False)

    node.run(scenario)


def test_an_old_connection_does_not_lead_to_the_next_container_at_that_address(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            old = await node.start("old", ports=published(8080))
            with socket_in(old, "::", port=80) as server, socket_in(node.lan, NODE, port=4000) as client:
                server.listen()
                client.connect((NODE, 8080))
                await own.leave(container_id("old"))
                await node.start("new")
                with closing(Conntrack()) as conntrack:
                    assert not conntrack.entries(8080, protocol="tcp")

    node.run(scenario)


def test_allow_direct_routing_opens_all_but_internal_networks_and_follows_the_setting(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker(allow_direct_routing=True):
            await node.create_network("user", ipv6=True)
            await node.create_network("internal", internal=True, ipv6=True)
            web, hidden = await node.start("web", "user"), await node.start("hidden", "internal")
            for ipv6 in (False, True):
                assert is_open(node.lan, node.bridge_address("web", ipv6=ipv6), 80, web)
                assert is_closed(node.lan, node.bridge_address("hidden", ipv6=ipv6), 80, hidden)
            flow = (LAN, 4000)
            assert datagram_arrives(node.lan, node.bridge_address("web"), 80, web, source=flow, expect=True)
        async with node.worker():
            assert is_closed(node.lan, node.bridge_address("web"), 80, web)
            assert not datagram_arrives(node.lan, node.bridge_address("web"), 80, web, source=flow, expect=False)

    node.run(scenario)


def test_the_routing_meshs_internal_addresses_are_unreachable_from_outside(tmp_path: Path):
    machines = Machines(tmp_path, [1500, 1500])
    try:
        entry, holder = machines.nodes
        task = holder.run_task("web", [("tcp", 8080, 80), ("udp", 8080, 80)])
        machines.send_full_state(*(Share(protocol, 8080, holder.number, 1) for protocol in ("tcp", "udp")))
        assert ask(machines.client, entry.address, 8080) == ("web", CLIENT)
        task.end()  # the probes listen on its port
        for node in machines.nodes:
            ip_batch(machines.client, f"route replace 240.0.0.0/4 via {node.address}")
            assert not answers_ping(
                machines.client, path_address(IPV4, entry=node.number, node=node.number), expect=False
            )
            assert is_closed(machines.client, path_address(IPV4, entry=1, node=2), 8080, task.namespace, 80)
    finally:
        machines.end()
