"""A VXLAN device is kept in step with the peers, on a real kernel."""

import errno
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import Request, RtnetlinkSocket
from pyswarm.worker.network.datapath.tunnel import Tunnel, TunnelEnd
from pyswarm.worker.network.model.views import Delta

pytestmark = pytest.mark.kernel

END = TunnelEnd(number=1, address="10.9.0.1", port=4789, mtu=1450)
SECOND, THIRD = Peer(number=2, address="10.9.0.2"), Peer(number=3, address="10.9.0.3")


@pytest.fixture
def netlink(machine: Machine) -> Iterator[RtnetlinkSocket]:
    with machine.run(RtnetlinkSocket) as made:
        yield made


def entries(netlink: RtnetlinkSocket, tunnel: Tunnel) -> dict[str, str]:
    """Return where packets for each tunnel address are sent."""
    remotes = {entry.hardware_address: entry.remote for entry in netlink.fdb_entries(tunnel.index)}
    neighbours = netlink.neighbours(tunnel.index)
    assert set(remotes) == {neighbour.hardware_address for neighbour in neighbours}
    return {neighbour.address: remotes[neighbour.hardware_address] for neighbour in neighbours}


def test_a_node_with_another_address_is_one_entry_to_change(netlink: RtnetlinkSocket) -> None:
    tunnel = Tunnel("tunnel", 7, netlink)
    tunnel.converge(END, [SECOND, THIRD])
    tunnel.follow([Delta(SECOND, Peer(number=2, address="10.9.0.7")), Delta(THIRD, None)])
    assert entries(netlink, tunnel) == {"240.0.0.2": "10.9.0.7"}


def test_a_restarted_worker_keeps_the_device_and_applies_only_differences(netlink: RtnetlinkSocket) -> None:
    first, second = Tunnel("tunnel", 7, netlink), Tunnel("tunnel", 7, netlink)
    first.converge(END, [SECOND])
    second.converge(END._replace(mtu=1400, has_ipv6=True), [THIRD])
    assert (second.index, netlink.existing_link("tunnel").mtu) == (first.index, 1400)
    assert entries(netlink, second) == {"240.0.0.3": "10.9.0.3", "fe80::f000:3": "10.9.0.3"}


@pytest.mark.parametrize("end", [END._replace(port=4790), END._replace(address="fd09::1"), END._replace(number=9)])
def test_the_device_is_recreated_and_sends_from_the_data_address(
    netlink: RtnetlinkSocket, machine: Machine, end: TunnelEnd
) -> None:
    tunnel = Tunnel("tunnel", 7, netlink)
    tunnel.converge(END, [])
    tunnel.converge(end, [])
    shown = machine.ip("-d", "link", "show", "tunnel")
    assert all(part in shown for part in (f"local {end.address} ", f"dstport {end.port} ", f":0{end.number} brd"))
    assert "nolearning" in shown


def test_a_peer_with_an_address_of_the_other_family_is_left_out(netlink: RtnetlinkSocket) -> None:
    tunnel = Tunnel("tunnel", 7, netlink)
    tunnel.converge(END._replace(address="fd09::1"), [SECOND, Peer(number=3, address="fd09::3"), Peer(number=4)])
    assert entries(netlink, tunnel) == {"240.0.0.3": "fd09::3"}


def test_the_udp_port_is_bound_where_the_device_was_created_and_a_conflict_is_reported(
    netlink: RtnetlinkSocket, machine: Machine, tmp_path: Path
) -> None:
    namespace = tmp_path / "home"
    try:
        with (
            namespaces.create_and_run(namespace, RtnetlinkSocket) as inner,
            machine.run(lambda: socket.socket(type=socket.SOCK_DGRAM)) as other,
        ):
            other.bind(("0.0.0.0", END.port))
            with pytest.raises(FailedPrecondition, match="the data path port, udp 4789, is already in use"):
                Tunnel("tunnel", 7, inner, created_in=(netlink, namespace)).converge(END, [])
            assert inner.link("tunnel") is None
    finally:
        namespaces.remove(namespace)


def test_a_kernel_without_vxlan_is_named_with_a_remedy(machine: Machine) -> None:
    class Without(RtnetlinkSocket):
        def execute(self, requests: Sequence[Request], *, accept: Sequence[int] = ()) -> None:
            if any(b"vxlan" in body for _, _, body in requests):
                raise OSError(errno.EOPNOTSUPP, "Unknown device type")

    with machine.run(Without) as netlink, pytest.raises(FailedPrecondition, match="no VXLAN") as refused:
        Tunnel("tunnel", 7, netlink).converge(END, [])
    assert "modprobe vxlan" in refused.value.remedy
