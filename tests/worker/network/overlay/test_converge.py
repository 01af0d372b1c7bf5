"""The overlay takes over from a predecessor, repairs what others break, and leaves nothing, on a real kernel."""

import asyncio
import re
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest
from lib.network.listings import without_handshakes
from lib.network.overlay_nodes import TIMEOUT_SECONDS, Box, Node, Nodes, endpoint, observed_source, port_of
from msgspec.structs import replace

from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.worker.kernel import namespaces, rtnetlink
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.rtnetlink import Request, RtnetlinkSocket, Watch
from pyswarm.worker.network.overlay import overlay, rules

pytestmark = [pytest.mark.kernel, pytest.mark.long]

VIP, TABLE = "10.0.15.1", "pyswarm_overlay"
CLIENT, FAR = endpoint("10.0.0.2", 1), endpoint("10.0.0.4", 2, "web")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with closing(Nodes(tmp_path)) as made:
        yield made


@pytest.fixture(scope="module")
def broken(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Nodes, Box, Box]]:
    with closing(Nodes(tmp_path_factory.mktemp("broken"))) as made:
        client, far = made.begin(CLIENT, FAR, vips={"web": VIP})
        yield made, client, far


def state_of(node: Node) -> list[str]:
    """Return rules, routes, neighbours and links of the overlay namespace, without the indices of links."""
    with closing(node.router.run(PacketFilter)) as nft, node.router.run(RtnetlinkSocket) as rtnl:
        links = rtnl.links()
        name = {link.ifindex: link.name for link in links}
        found = [(name.get(each.link), each._replace(link=0)) for each in (*rtnl.routes(), *rtnl.neighbours())]
        shown = [*found, *(link._replace(ifindex=0, has_carrier=False) for link in links)]
        rules = without_handshakes(nft.run("list ruleset"))
        return sorted([*map(str, shown), *re.split(r"[\n,{}]\s*", rules.replace(" }", "}"))])


def test_a_successor_changes_nothing_and_knows_the_attached_containers(nodes: Nodes) -> None:
    others = [endpoint(f"10.0.1.{n}", 2, "many") for n in range(1, 9)]
    secret = endpoint("10.0.32.2", 1, "own"), endpoint("10.0.32.3", 2)
    client, *_ = nodes.begin(CLIENT, FAR, *secret, vips={"web": VIP, "many": "10.0.15.2"})
    nodes.send_update(NetworkViewUpdate("front", endpoints=tuple(reversed(others))))
    nodes.send_update(NetworkViewUpdate("front", gone_endpoints=("10.0.1.7",)))
    node = nodes.restart(1)
    assert nodes.run(node.overlay.attached_networks()) == {CLIENT.container_id: {"front"}, "at-10.0.32.2": {"secret"}}
    with closing(node.router.run(PacketFilter)) as nft, closing(node.router.run(Watch)) as watch:
        generation = nft.generation()
        nodes.run(node.overlay.converge(node.views))
        nodes.attach(CLIENT, client)
        assert (nft.generation(), watch.sender_ports() - {0}) == (generation, set())
    assert "eth0" in client.ip("link", "show", "up")


def test_another_versions_chains_are_replaced_under_open_connections(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, far = nodes.begin(CLIENT, FAR, vips={"web": VIP})
    listening = far.listen(FAR.address)
    calling = client.call(VIP, port_of(listening))
    monkeypatch.setattr(rules, "BALANCED_MARK", 5)
    node = nodes.restart(1)
    with closing(node.router.run(PacketFilter)) as nft:
        generation = nft.generation()
        nodes.run(node.overlay.converge(node.views))
        assert nft.generation() == generation + 1, "one transaction, and the elements have stayed"
        assert "ct mark set 0x00000005" in nft.run("list ruleset")
    with listening.accept()[0] as accepted:
        accepted.sendall(b"still there")
        assert calling.recv(16) == b"still there"


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(f"nft add element ip {TABLE} backends {{ {VIP} . 1 : 10.0.0.77 }}", id="a ghost backend"),
        pytest.param(f"nft delete element ip {TABLE} vips {{ {VIP} }}", id="a virtual address"),
        pytest.param(f"nft insert rule ip {TABLE} passing drop", id="a rule"),
        pytest.param(
            f"nft add chain ip {TABLE} x {{ type filter hook forward priority 1; policy drop; }}", id="a chain"
        ),
        pytest.param("nft flush ruleset", id="all rules"),
        pytest.param("ip route del 10.0.0.4", id="a route"),
        pytest.param("ip route add blackhole 10.0.0.2", id="another's route"),
        pytest.param("ip -6 route del default", id="the default route"),
        pytest.param("ip neigh del 240.0.0.2 dev pswplain", id="a neighbour"),
        pytest.param("ip address del 10.0.0.1/32 dev lo", id="the gateway"),
        pytest.param("ip link del pswplain", id="the tunnel"),
        pytest.param("ip link set to0a000002 down mtu 1300", id="a container's link is changed"),
        pytest.param("ip link del to0a000002", id="a container's link is removed"),
    ],
)
def test_external_damage_is_repaired(broken: tuple[Nodes, Box, Box], damage: str) -> None:
    nodes, client, far = broken
    before, (tool, *arguments) = state_of(nodes[1]), damage.split()
    getattr(nodes[1].router, tool)(*arguments)
    assert state_of(nodes[1]) != before
    nodes.run(nodes[1].overlay.repair())
    assert state_of(nodes[1]) == before
    assert observed_source(client, far, FAR.address, at=VIP) == CLIENT.address


def test_an_unpinned_namespace_is_pinned_again_automatically(
    broken: tuple[Nodes, Box, Box], monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes, before = broken[0], state_of(broken[0][1])
    monkeypatch.setattr(overlay, "REPAIR_SECONDS", 0.001)
    namespaces.remove(nodes[1].router.path)

    async def keep_until_pinned() -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
            keeping = group.create_task(nodes[1].overlay.run())
            while not await asyncio.to_thread(namespaces.is_pinned, nodes[1].router.path):
                pass
            keeping.cancel()

    nodes.run(keep_until_pinned())
    assert state_of(nodes[1]) == before


def test_a_repair_reads_nothing_back_after_our_own_changes(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes.begin(endpoint("10.0.16.2", 1), endpoint("10.0.16.3", 2), vips={"db": "10.0.31.1"})
    nodes[1].router.ip("link", "show", "pswvoid")  # asked for a new link, the kernel catches up with its state
    nodes.run(nodes[1].overlay.repair())
    nodes.send_update(NetworkViewUpdate("back", endpoints=(endpoint("10.0.16.4", 2, "db"),)))
    monkeypatch.delattr(PacketFilter, "run")
    monkeypatch.delattr(RtnetlinkSocket, "routes")
    nodes.run(nodes[1].overlay.repair())


def test_updates_are_applied_although_the_rules_were_just_flushed(nodes: Nodes) -> None:
    client, far = nodes.begin(CLIENT, replace(FAR, is_serving=False), vips={"web": VIP})
    nodes[1].router.nft("flush ruleset")
    nodes.send_update(NetworkViewUpdate("front", endpoints=(FAR,)))
    assert observed_source(client, far, FAR.address, at=VIP) == CLIENT.address


class SimulatedCrash(BaseException):
    """No handler catches it, so nothing is cleaned up."""


def test_after_a_crash_at_any_step_the_next_worker_converges(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    client, far = nodes.begin(CLIENT, FAR, vips={"web": VIP})
    node, execute, run, steps_left = nodes[1], RtnetlinkSocket.execute, PacketFilter.run, -1
    whole = state_of(node)

    def step() -> None:
        nonlocal steps_left
        steps_left -= 1
        if steps_left == 0:
            raise SimulatedCrash

    def crashing_execute(rtnl: RtnetlinkSocket, requests: Sequence[Request], *, accept: Sequence[int] = ()) -> None:
        execute(rtnl, requests, accept=accept)
        if requests:
            step()

    def crashing_run(nft: PacketFilter, script: str) -> str:
        output = run(nft, script)
        if not output:
            step()
        return output

    def set_up() -> None:
        nodes.run(node.overlay.converge(node.views))
        nodes.attach(CLIENT, client)

    monkeypatch.setattr(RtnetlinkSocket, "execute", crashing_execute)
    monkeypatch.setattr(PacketFilter, "run", crashing_run)
    for steps in count(1):
        nodes.run(node.overlay.remove_everything())
        steps_left = steps
        with suppress(SimulatedCrash):
            set_up()
            break
        nodes.restart(1)
        set_up()
        assert state_of(node) == whole, f"after {steps} steps"
        assert observed_source(client, far, FAR.address, at=VIP) == CLIENT.address
    assert steps > 10


def test_a_node_that_leaves_has_nothing_left_although_the_dns_server_still_has_its_sockets(nodes: Nodes) -> None:
    client, *_ = nodes.begin(CLIENT, FAR, endpoint("10.0.32.2", 1), endpoint("10.0.32.3", 2))
    node = nodes.restart(1)
    with node.router.run(RtnetlinkSocket) as kept:
        nodes.run(node.overlay.remove_everything())
        assert [link.name for link in kept.links() if link.name.startswith(("psw", "to"))] == []
    assert not node.router.path.exists()
    assert "eth0" not in client.ip("link")
    assert len(node.machine.run(Path("/proc/thread-self/net/udp").read_text).splitlines()) == 1
    nodes.run(node.overlay.remove_everything())


def test_a_container_that_leaves_waits_for_no_removal_and_its_address_is_free_at_once(
    broken: tuple[Nodes, Box, Box], monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes, client, _ = broken
    node, endpoint_record = nodes[1], endpoint("10.0.0.9", 1)
    first = nodes.attach(endpoint_record)
    with monkeypatch.context() as patched:
        patched.delattr(rtnetlink, "del_link")
        nodes.run(node.overlay.detach(endpoint_record.container_id))
        with pytest.raises(ConnectionRefusedError):
            client.call(endpoint_record.address, port_of(first.listen(endpoint_record.address)))
        second = nodes.attach(endpoint_record, nodes.box("second"))
        assert observed_source(client, second, endpoint_record.address) == CLIENT.address
        nodes.run(node.overlay.detach("second"))
    assert observed_source(client, nodes.attach(endpoint_record, second), endpoint_record.address) == CLIENT.address, (
        "the same one may come back"
    )
    node.router.ip("link", "show", "to0a000009")  # asked for a new link, the kernel catches up with its state
    nodes.run(node.overlay.repair())
    nodes.run(node.overlay.detach("second"))
    monkeypatch.delattr(RtnetlinkSocket, "routes")  # a link's removal is no reason to read everything back
    for _ in range(2):
        nodes.run(node.overlay.repair())
    assert "eth0" not in first.ip("link") + second.ip("link")


def test_a_veth_that_cannot_be_recreated_blocks_no_other_repair(broken: tuple[Nodes, Box, Box]) -> None:
    nodes, client, far = broken
    meddler = nodes.attach(endpoint("10.0.0.10", 1))
    meddler.ip("link", "del", "eth0")
    meddler.ip("link", "add", "eth0", "address", "02:42:0a:00:00:0a", "type", "bridge")
    nodes[1].router.ip("route", "del", FAR.address)
    nodes.run(nodes[1].overlay.repair())
    assert observed_source(client, far, FAR.address) == CLIENT.address
