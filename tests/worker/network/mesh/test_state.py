"""Which nodes an entry node load-balances to, and the scripts that update the tables, as values."""

import re
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, Peer, Share
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX, ends_of, path_address
from pyswarm.worker.network.host.plan import FAMILIES, IPV4
from pyswarm.worker.network.host.ports import Port
from pyswarm.worker.network.mesh.rules import table_of
from pyswarm.worker.network.mesh.state import MeshState
from pyswarm.worker.network.model.views import Delta, NetworkUpdate, Views, apply_updates

OWN = 1


class EntryNode:
    """A mesh state, and IPv4 tables that reject what the kernel's would."""

    def __init__(self) -> None:
        self.state = MeshState(LocalNodeInfo(OWN, 4789, is_entry=True), DataPath("10.0.0.1", 1500), can_ipv6=False)
        self.views = Views()
        self.tables = Tables()

    def apply(self, update: MeshViewUpdate) -> str:
        self.views, changes = apply_updates(self.views, [NetworkUpdate(mesh=(update,))])
        self.state.apply(changes.shares, changes.mesh_peers)
        return self.state.slots.script()


class Tables:
    def __init__(self) -> None:
        self.maps: dict[str, dict[str, str]] = {"ports": {}, "holders": {}}
        self.chains: set[str] = set()

    def run(self, script: str) -> "Tables":
        for verb, kind, name, rest in re.findall(r"^(add|delete) (element|chain) ip \S+ (\S+)(.*)$", script, re.M):
            if kind == "chain":
                assert (name in self.chains) == (verb == "delete")
                assert f"goto {name}" not in self.maps["ports"].values()
                self.chains ^= {name}
                continue
            for key, _, value in (element.partition(" : ") for element in rest.strip(" {}").split(", ")):
                assert (self.maps[name].pop(key, None) is not None) == (verb == "delete")
                if verb == "add":
                    assert name != "ports" or value.removeprefix("goto ") in self.chains
                    self.maps[name][key] = value
        return self

    def targets(self, port: int) -> Counter[int]:
        size = int(self.maps["ports"].get(f"tcp . {port}", "_0").rpartition("_")[2])
        ways = (self.maps["holders"].get(f"tcp . {port} . {slot}") for slot in range(size))
        return Counter(ends_of(address)[1] if address else OWN for address in ways)


def peer(number: int, mtu: int = 1500) -> Peer:
    return Peer(number, f"n{number}", f"10.0.{number // 256}.{number % 256}", mtu)


def test_a_port_that_is_served_here_is_forwarded_only_to_peers_that_are_reached():
    entry, port = EntryNode(), Port(IPV4, "tcp", 80)

    def targets() -> list[int]:
        return sorted(entry.tables.run(entry.state.slots.script()).targets(80))

    entry.state.set_reached(frozenset())
    shares = tuple(Share("tcp", 80, node, 1) for node in (2, 3))
    entry.tables.run(entry.apply(MeshViewUpdate(is_whole=True, shares=shares, peers=(peer(2), peer(3)))))
    assert targets() == [2, 3], "without a task of its own there is nothing to lose"
    entry.state.set_local_tasks(port, 1)
    assert targets() == [], "its own rules alone"
    assert not entry.state.is_stale(port, 2, is_connected=False), "what goes there already stays"
    entry.state.set_reached(frozenset({2}))
    assert targets() == [OWN, 2]
    entry.state.set_reached(frozenset({3}))
    assert targets() == [OWN, 3]
    entry.state.set_local_tasks(port, 0)
    assert targets() == [2, 3]
    entry.state.set_local_tasks(port, 1)
    assert entry.state.apply([Delta(shares[0], None)], []).withdrawn == {port}
    assert entry.state.is_stale(port, 2, is_connected=False)


def test_the_port_of_a_local_proxy_is_forwarded_only_while_no_local_task_has_it():
    entry, port = EntryNode(), Port(IPV4, "tcp", 80)

    def targets() -> list[int]:
        return sorted(entry.tables.run(entry.state.slots.script()).targets(80))

    entry.tables.run(entry.apply(MeshViewUpdate(True, (Share("tcp", 80, 2, 1),), (peer(2), peer(3)))))
    entry.state.set_proxy_ports(frozenset({port}))
    assert targets() == [2]
    entry.state.set_local_tasks(port, 1)
    entry.tables.run(entry.apply(MeshViewUpdate(shares=(Share("tcp", 80, 3, 1),))))
    assert targets() == [], "its own rules alone"
    assert not entry.state.is_stale(port, 2, is_connected=False), "what goes there already stays"
    entry.state.set_local_tasks(port, 0)
    assert targets() == [2, 3]
    entry.state.set_local_tasks(port, 1)
    entry.state.set_proxy_ports(frozenset())
    assert targets() == [OWN, 2, 3]


def test_a_host_process_keeps_its_port_when_the_local_proxy_closes_it():
    entry, port = EntryNode(), Port(IPV4, "tcp", 80)
    entry.state.set_proxy_ports(frozenset({port}))
    entry.state.set_local_tasks(port, 1)
    entry.apply(MeshViewUpdate(True, (Share("tcp", 80, 2, 1),), (peer(2),)))
    entry.state.exclude({("tcp", 80)})
    entry.state.set_local_tasks(port, 0)
    assert not entry.state.slots.is_balanced(port)


_PORTS, _NODES = st.integers(80, 82), st.integers(1, 4)
_STEPS = st.tuples(
    st.builds(
        MeshViewUpdate,
        is_whole=st.booleans(),
        shares=st.lists(st.builds(Share, st.just("tcp"), _PORTS, _NODES, st.integers(0, 4)), max_size=4).map(tuple),
        peers=st.lists(_NODES.map(peer), max_size=3).map(tuple),
        gone_peers=st.lists(_NODES, max_size=1).map(tuple),
    ),
    st.dictionaries(_PORTS, st.integers(0, 3), max_size=2),
    st.sets(_PORTS, max_size=1),
)


@pytest.mark.long
@settings(max_examples=examples(100))
@given(st.lists(st.tuples(_STEPS, st.frozensets(st.integers(2, 4))), max_size=6))
def test_unreachable_nodes_get_connections_only_for_ports_that_no_reachable_node_serves(steps):
    entry, own = EntryNode(), {}
    for (update, opened, _), unreachable in steps:
        entry.state.set_unreachable(unreachable)
        own |= opened
        for port, tasks in opened.items():
            entry.state.set_local_tasks(Port(IPV4, "tcp", port), tasks)
        entry.tables.run(entry.apply(update))
        mesh = entry.views.mesh
        for port in range(80, 83):
            shares = (s for s in mesh.shares.values() if s.port == port and s.node_number in mesh.peers)
            holders = {share.node_number for share in shares} - {OWN} | ({OWN} if own.get(port) else set())
            expected = holders - unreachable or holders
            assert set(entry.tables.targets(port)) == (set() if expected == {OWN} else expected)


def test_udp_flows_leave_an_unreachable_node_and_tcp_connections_stay():
    entry, port = EntryNode(), Port(IPV4, "udp", 53)
    entry.apply(MeshViewUpdate(True, (Share("udp", 53, 2, 1), Share("udp", 53, 3, 1)), (peer(2), peer(3))))
    assert entry.state.set_unreachable(frozenset({2})) == {port}
    assert entry.state.is_stale(port, 2, is_connected=False)
    assert not entry.state.is_stale(port, 2, is_connected=True)
    assert not entry.state.is_stale(port, 3, is_connected=False)


@pytest.mark.long
@settings(max_examples=examples(60))
@given(st.lists(_STEPS, max_size=6))
def test_after_any_changes_each_task_has_one_slot_and_the_tables_are_as_if_rewritten(steps):
    entry, own = EntryNode(), {}
    for update, opened, taken in steps:
        own |= opened
        for port, tasks in opened.items():
            entry.state.set_local_tasks(Port(IPV4, "tcp", port), tasks)
        entry.tables.run(entry.apply(update))
        entry.state.exclude({("tcp", port) for port in taken})
        entry.tables.run(entry.state.slots.script())
        mesh = entry.views.mesh
        for port in range(80, 83):
            shares = (s for s in mesh.shares.values() if s.port == port and s.node_number in mesh.peers)
            others = Counter({share.node_number: share.tasks for share in shares if share.node_number != OWN})
            expected = others + Counter({OWN: own.get(port, 0)}) if others and port not in taken else Counter()
            assert entry.tables.targets(port) == expected
        rewritten = Tables().run(entry.state.slots.table_script(table_of(IPV4), IPV4, ""))
        assert (rewritten.maps, rewritten.chains) == (entry.tables.maps, entry.tables.chains)


@pytest.mark.long
def test_one_task_fewer_costs_the_same_lines_among_thousands_of_ports_and_nodes():
    def lines(size: int) -> int:
        entry, nodes = EntryNode(), range(2, size + 2)
        shares = [Share("tcp", port, node, 1) for node in nodes for port in (80, 1000 + node)]
        entry.apply(MeshViewUpdate(True, tuple(shares), tuple(map(peer, nodes))))
        return len(entry.apply(MeshViewUpdate(shares=(Share("tcp", 80, 2, 0),))).split())

    assert lines(2000) == lines(20)


@given(st.sampled_from(FAMILIES), st.integers(1, NUMBER_MAX), st.integers(1, NUMBER_MAX))
def test_a_path_address_encodes_both_of_its_nodes(family, entry, node):
    assert ends_of(path_address(family, entry=entry, node=node)) == (entry, node)
    assert ends_of("172.30.0.2") is ends_of("fd09::1") is None


def test_the_device_mtu_follows_the_smallest_uplink():
    entry = EntryNode()
    entry.apply(MeshViewUpdate(True, (), (peer(2, 9000), peer(3, 1400), peer(4, 0))))
    assert entry.state.mtu == 1350
    entry.apply(MeshViewUpdate(gone_peers=(3,)))
    assert entry.state.mtu == 1450


def test_an_invalid_protocol_gets_into_no_script():
    assert EntryNode().apply(MeshViewUpdate(True, (Share("tcp; flush ruleset", 80, 2, 1),), (peer(2),))) == ""
