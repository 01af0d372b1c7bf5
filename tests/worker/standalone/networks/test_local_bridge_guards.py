"""What the bridges of local networks must withstand: odd frames and names, flushes, and a worker that is killed."""

import socket
import struct
from pathlib import Path

import pytest
from lib.network.firewall_probes import NO_REPLY_SECONDS, datagram_arrives, is_closed, is_open
from lib.network.mesh_machines import ip_batch, socket_in
from lib.network.routed_node import LAN, NODE, NODE6, RoutedNode

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import Subnet
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.local_bridges import veths
from pyswarm.worker.standalone.networks.driver_options import NAME_OPTION

pytestmark = [pytest.mark.kernel, pytest.mark.long]

LLDP = bytes.fromhex("0180c200000e")
"""A bridge passes frames to this address to the host on the port's own interface, not on the bridge's."""


def udp_packet(source: str, destination: str, port: int) -> bytes:
    header = struct.pack("!BBHIBBH", 0x45, 0, 29, 0, 64, 17, 0) + b"".join(map(socket.inet_aton, (source, destination)))
    checksum = -sum(struct.unpack("!10H", header)) % 0xFFFF
    return header[:10] + struct.pack("!H", checksum) + header[12:] + struct.pack("!4H", port, port, 9, 0) + b"?"


@pytest.mark.parametrize("network", ["internal", "bridge"])
def test_a_frame_to_a_link_local_group_address_does_not_bypass_the_rules(node: RoutedNode, network: str):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("internal", internal=True)
            inside = await node.start("app", network)
            with (
                socket_in(node.host, NODE, socket.SOCK_DGRAM, port=90) as service,
                namespaces.within(inside, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)) as sender,
            ):
                packet = udp_packet(LAN, NODE, 90)
                namespaces.within(inside, lambda: sender.sendto(packet, ("eth0", 0x0800, 0, 0, LLDP)))
                service.settimeout(NO_REPLY_SECONDS)
                with pytest.raises(TimeoutError):
                    service.recv(1)

    node.run(scenario)


def test_a_network_never_takes_over_the_bridge_of_another(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await node.create_network("second")
            second = own.catalogue.named("second")
            assert second is not None
            await node.create_network("first", options={NAME_OPTION: f"br-{second.id[:12]}"})
            first = await node.start("first", "first")
            with pytest.raises(FailedPrecondition, match="is taken by another interface"):
                await node.start("second", "second")
            assert is_open(first, LAN, 80, node.lan)

    node.run(scenario)


def test_a_link_that_a_killed_worker_left_half_configured_is_made_again(
    node: RoutedNode, monkeypatch: pytest.MonkeyPatch
):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            app = await node.start("app", "user")
        ip_batch(app, "link delete eth0")
        with monkeypatch.context() as patch:
            # The state in which a worker is killed right after it has connected the host end.
            patch.setattr(veths, "setup_requests", lambda *_, **__: [])
            patch.setattr(veths.BridgeVeths, "_mark_complete", lambda *_: None)
            async with node.worker():
                pass
        async with node.worker():
            assert is_open(app, LAN, 80, node.lan)

    node.run(scenario)


def test_firewalld_trusts_a_bridge_whose_name_is_part_of_its_rules(
    node: RoutedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    program = tmp_path / "firewall-cmd"
    program.write_text('#!/bin/sh\nnft add rule inet firewalld filter_FWD_home iifname "${2#*=}" accept\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")

    async def scenario() -> None:
        node.command("nft", "add table inet firewalld; add chain inet firewalld filter_FWD_home")
        async with node.worker():
            await node.create_network("user", options={NAME_OPTION: "home"})
            await node.start("app", "user")
            assert 'iifname "home" accept' in node.command("nft", "list", "table", "inet", "firewalld")

    node.run(scenario)


def test_a_network_with_the_ipv6_prefix_of_the_uplink_does_not_cut_the_host_off(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True, subnets=(Subnet("fd09::/64", "fd09::1:0/112", "fd09::fe"),))
            await node.start("app", "user")
            await node.periodic_check()
            assert "fd09::/64 dev lan" in node.command("ip", "-6", "route")
            assert is_open(node.lan, NODE6, 80, node.host)

    node.run(scenario)


def test_a_neighbour_can_neither_use_a_networks_addresses_nor_reach_its_gateways(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True, subnets=(Subnet("fd00:5::/64"),))
            await node.start("app", "user")
            ip_batch(node.lan, *(f"address add {each} dev lo" for each in ("fd00:5::7/128", "172.18.0.7/32")))
            for source, address, gateway in (("172.18.0.7", NODE, "172.18.0.1"), ("fd00:5::7", NODE6, "fd00:5::1")):
                assert not datagram_arrives(node.lan, address, 80, node.host, source=(source, 0), expect=False)
                assert is_closed(node.lan, gateway, 80, node.host)

    node.run(scenario)
