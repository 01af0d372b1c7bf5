"""What publishing ports on IPv6 does to a machine's own IPv6, on a real kernel. The switch is the machines' router."""

import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv6Address
from pathlib import Path

import pytest
from lib.network.machine import await_carrier, await_local_address
from lib.network.mesh_machines import Machines, Node, ask, ip_batch, reaches, set_sysctl, socket_in

from pyswarm.proto.model.network_views import Share
from pyswarm.worker.kernel import namespaces, tc_filters
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.host import nat64

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ROUTER = "fe80::99"
PORTS = [("tcp", 8080, 80)]
SHARE = Share("tcp", 8080, 2, 1, accepts_ipv6=True)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    machines = Machines(tmp_path, (1500, 1500))
    try:
        for node in machines.nodes:
            node.restart(publishes_ipv6=True)
        yield machines
    finally:
        machines.end()


def advertise(machines: Machines, link: str, prefix: str) -> None:
    """Send one router advertisement (RFC 4861) with a /64 for autoconfiguration."""
    header = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
    option = struct.pack("!BBBBIII16s", 3, 4, 64, 0xC0, 3600, 3600, 0, IPv6Address(prefix).packed)

    def send() -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sender:
            sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
            sender.bind((ROUTER, 0, 0, socket.if_nametoindex(link)))
            sender.sendto(header + option, ("ff02::1", 0))

    ip_batch(machines.client, f"address replace {ROUTER}/64 dev {link} nodad")
    await_local_address(machines.client, ROUTER)
    namespaces.within(machines.client, send)


def add_link(node: Node, other_namespace: Path) -> None:
    """Connect two namespaces with a veth pair whose ends are both called `second`."""
    ip_batch(node.path, f"link add second type veth peer name second netns {other_namespace}")
    set_sysctl(node.path, "ipv6/conf/second/accept_dad", 0)
    for namespace in (node.path, other_namespace):
        ip_batch(namespace, "link set second up")
    for namespace in (node.path, other_namespace):
        with namespaces.within(namespace, RtnetlinkSocket) as rtnl:
            await_carrier(rtnl, "second")


def is_forwarding(node: Node) -> bool:
    return node.machine.run(Path("/proc/sys/net/ipv6/conf/all/forwarding").read_text).strip() == "1"


def test_a_node_stays_a_host_that_follows_router_advertisements(machines: Machines):
    node = machines.nodes[1]
    ip_batch(node.path, "token set ::2 dev uplink")
    advertise(machines, "switch", "fd0a::")
    await_local_address(node.path, "fd0a::2")

    node.run_task("web", PORTS)
    assert is_forwarding(node)
    assert f"default via {ROUTER} dev uplink" in node.machine.ip("-6", "route")
    assert ask(machines.client, node.address6, 8080)[0] == "web"
    advertise(machines, "switch", "fd0b::")
    await_local_address(node.path, "fd0b::2")

    add_link(node, machines.client)
    ip_batch(node.path, "token set ::2 dev second")
    advertise(machines, "second", "fd0c::")
    await_local_address(node.path, "fd0c::2")
    assert f"default via {ROUTER} dev second" in node.machine.ip("-6", "route")
    # Routers answer at a subnet's first address (RFC 4291), which some providers use as the gateway.
    assert node.machine.ip("-6", "route", "show", "table", "local", "type", "anycast") == ""


def test_a_node_routes_nothing_for_its_neighbours_even_after_a_short_lived_port(machines: Machines):
    entry, holder = machines.nodes
    holder.run_task("web", PORTS)
    behind = entry.run_task("behind")
    add_link(entry, behind.namespace)
    ip_batch(entry.path, "address add fd0d::1/64 dev second nodad")
    ip_batch(behind.namespace, "address add fd0d::2/64 dev second nodad", "route add fd09::/64 via fd0d::1")
    ip_batch(machines.client, f"route add fd0d::/64 via {entry.address6}")
    await_local_address(behind.namespace, "fd0d::2")

    machines.send_full_state(SHARE)
    assert is_forwarding(entry)
    assert not reaches(machines.client, "fd0d::2", 80)
    machines.send_full_state()
    entry.restart(publishes_ipv6=True)
    entry.resync()
    assert not reaches(machines.client, "fd0d::2", 80)
    assert ask(entry.path, "fd0d::2", 80)[0] == "behind"


@pytest.mark.parametrize(("address", "stays_enabled"), [("172.17.0.1/16", False), ("fd0e::1/64", True)])
def test_leaving_disables_forwarding_unless_another_bridge_has_ipv6(
    machines: Machines, address: str, stays_enabled: bool
):
    node = machines.nodes[1]
    ip_batch(node.path, "link add docker0 up type bridge", f"address add {address} dev docker0")
    node.run_task("web", PORTS)
    node.end_task("web")
    node.do(node.network.remove_everything())
    assert is_forwarding(node) == stays_enabled
    node.restart()


@pytest.mark.parametrize("is_disabled_by_default", [False, True])
def test_a_mesh_without_ipv6_gains_it_as_in_an_upgrade(machines: Machines, is_disabled_by_default: bool):
    entry, holder = machines.nodes
    holder.run_task("web", PORTS)
    if is_disabled_by_default:
        set_sysctl(entry.path, "ipv6/conf/default/disable_ipv6", 1)
    else:
        machines.send_full_state(Share("tcp", 8080, 2, 1))
    machines.send_full_state(SHARE)
    assert {ask(machines.client, address, 8080)[0] for address in (entry.address, entry.address6)} == {"web"}


def test_ipv4_keeps_working_when_the_administrator_disables_ipv6(machines: Machines):
    entry, holder = machines.nodes
    holder.run_task("web", PORTS)
    machines.send_full_state(SHARE)
    for node in machines.nodes:
        set_sysctl(node.path, "ipv6/conf/all/disable_ipv6", 1)
        node.resync()
    holder.run_task("later", [("tcp", 8081, 80)])
    assert ask(machines.client, holder.address, 8081)[0] == "later"
    for node in machines.nodes:
        assert ask(machines.client, entry.address, 8080)[0] == "web"
        node.restart(publishes_ipv6=False)
    assert ask(machines.client, entry.address, 8080)[0] == "web"


def test_a_kernel_without_the_bpf_classifier_cannot_translate(monkeypatch: pytest.MonkeyPatch):
    assert nat64.is_available.__wrapped__()
    text = tc_filters.text
    monkeypatch.setattr(tc_filters, "text", lambda kind, value: text(kind, "absent" if value == "bpf" else value))
    assert not nat64.is_available.__wrapped__()


def listen(node: Node, address: str, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Return a host process's socket on port 8080, for IPv6 only."""
    listener = socket_in(node.path, address, kind)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    listener.bind((address, 8080))
    if kind == socket.SOCK_STREAM:
        listener.listen()
    return listener


def test_a_process_that_listens_only_on_ipv6_keeps_its_clients_until_it_ends(machines: Machines):
    entry, holder = machines.nodes
    with listen(holder, "::") as listener:
        holder.run_task("web", PORTS)
        machines.send_full_state(SHARE)
        for _ in ("started", "restarted"):
            for address in (holder.address, entry.address, entry.address6):
                assert ask(machines.client, address, 8080)[0] == "web"
            for client in (machines.client, holder.path):
                assert reaches(client, holder.address6, 8080)
                listener.accept()[0].close()
            (problem,) = holder.network.problems()
            assert "port 8080/tcp is not published on this node's IPv6 addresses" in problem.what
            holder.restart(publishes_ipv6=True)
    holder.resync()
    assert ask(machines.client, holder.address6, 8080)[0] == "web"
    assert not holder.network.problems()


def test_a_process_on_the_ipv6_loopback_address_occupies_nothing(machines: Machines):
    node = machines.nodes[0]
    with listen(node, "::1"), listen(node, node.address6, socket.SOCK_DGRAM) as udp_listener:
        node.run_task("web", [*PORTS, ("udp", 8080, 80)])
        assert ask(machines.client, node.address6, 8080)[0] == "web"
        assert reaches(node.path, "::1", 8080)
        with socket_in(machines.client, node.address6, socket.SOCK_DGRAM) as client:
            client.sendto(b"for the host", (node.address6, 8080))
        assert udp_listener.recv(100) == b"for the host"
