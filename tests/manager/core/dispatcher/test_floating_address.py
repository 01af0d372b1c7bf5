"""The managers' side of the floating address: validation, the choice of peers, and evaluating the nodes' reports."""

from contextlib import nullcontext

import pytest
from lib.network.expected_views import a_peer_node
from lib.specs.builders import a_cluster, a_network
from msgspec.structs import replace

from pyswarm.common.rules.network.floating_address import floating_problem
from pyswarm.manager.core.dispatcher.floating_address import PEERS_MAX, floating_assignments, sanitize_floating_status
from pyswarm.manager.core.operations.cluster import check_floating_address
from pyswarm.manager.features.alerts.detection import SNAPSHOT_RULES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.networks import FloatingStatus
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import NodeState

ADDRESS = "192.168.1.50"
CLUSTER = replace(a_cluster(), floating_address=ADDRESS)
HOLDER = FloatingStatus(is_holder=True)


def candidate(number: int, status: FloatingStatus | None = None, **of_node: object) -> Node:
    status = replace(status or FloatingStatus(), address=ADDRESS, lan_address=f"192.168.1.{number}")
    return replace(a_peer_node(number, **of_node), floating=status)  # type: ignore[arg-type]


def test_peers_are_bounded_keep_the_holder_and_replace_a_lost_node() -> None:
    nodes = [candidate(1, state=NodeState.DOWN), *map(candidate, range(2, 20)), candidate(20, HOLDER)]
    assignments = floating_assignments(Snapshot.of(CLUSTER, *nodes))
    assert assignments["n20"].peers == tuple(f"192.168.1.{number}" for number in (*range(2, PEERS_MAX + 1), 20))
    assert (assignments["n19"].address, assignments["n19"].peers) == (ADDRESS, ())


def test_only_selected_nodes_that_can_hold_the_address_are_peers() -> None:
    cluster = replace(CLUSTER, spec=ClusterSpec(mesh_nodes=("node.id!=n2",)))
    assignments = floating_assignments(Snapshot.of(cluster, candidate(1), candidate(2), a_peer_node(3)))
    assert {id: assignment.peers for id, assignment in assignments.items()} == {"n1": ("192.168.1.1",), "n3": ()}
    assert not floating_assignments(Snapshot.of(a_cluster(), candidate(1)))


@pytest.mark.parametrize("text", ["192.168.1.1\n}", "224.0.0.18", "127.0.0.1"])
def test_a_node_cannot_report_anything_but_a_host_address(text: str) -> None:
    assert not sanitize_floating_status(FloatingStatus(ADDRESS, text)).lan_address


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("fd00::1", "not an IPv4 address"),
        (f"{ADDRESS}/24", "not an IPv4 address"),
        ("224.0.0.18", "multicast"),
        ("10.0.0.7", "subnet 10.0.0.0/20 of network net"),
        ("192.168.1.1", "address of node"),
    ],
)
def test_unusable_addresses_are_refused(address: str, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        check_floating_address(Snapshot.of(CLUSTER, a_network(), a_peer_node(1, addr="192.168.1.1")), address)


@pytest.mark.parametrize(
    ("nodes", "message"),
    [
        ([a_peer_node(1)], "or there are none"),
        ([candidate(1, HOLDER), candidate(2, HOLDER)], "2 nodes hold"),
        ([candidate(1, HOLDER, state=NodeState.DOWN), candidate(2)], "no ready node holds"),
        ([candidate(1, FloatingStatus(problem="keepalived exited"))], "keepalived exited"),
        ([candidate(1, replace(HOLDER, problem="the hook failed"))], "the hook failed"),
        ([candidate(1, HOLDER), candidate(2, FloatingStatus(has_conflict=True, problem="in use"))], "in use"),
    ],
)
def test_a_problem_names_its_cause(nodes: list[Node], message: str) -> None:
    problem = floating_problem(ADDRESS, nodes)
    assert problem is not None
    assert message in problem.message


def test_the_leader_alerts_on_two_holders() -> None:
    snapshot = Snapshot.of(CLUSTER, candidate(1, HOLDER), candidate(2, HOLDER))
    (alert,) = (alert for _, _, rule in SNAPSHOT_RULES for alert in rule(snapshot, 0.0))
    assert isinstance(alert, Alert)
    assert "2 nodes hold" in alert.summary


def test_a_node_without_keepalived_is_no_problem_while_another_holds_the_address() -> None:
    unable = replace(a_peer_node(2), floating=FloatingStatus(ADDRESS, problem="keepalived is not installed"))
    assert floating_problem(ADDRESS, [candidate(1, HOLDER), unable]) is None


@pytest.mark.parametrize(
    ("address", "other_interfaces", "message"),
    [
        ("192.168.7.50", ("172.20.0.2/16",), "not in the subnet of any interface"),
        ("192.168.1.255", ("172.20.0.2/16",), "broadcast"),
        ("172.20.0.2", ("172.20.0.2/16",), "own address"),
        ("172.20.0.3", ("172.20.0.2/16",), ""),
        ("192.168.7.50", (), ""),  # that node has a hook
    ],
)
def test_an_address_that_no_node_can_hold_does_not_replace_one_that_works(
    address: str, other_interfaces: tuple[str, ...], message: str
) -> None:
    holder, other = replace(HOLDER, interfaces=("192.168.1.1/24",)), FloatingStatus(interfaces=other_interfaces)
    snapshot = Snapshot.of(CLUSTER, candidate(1, holder), candidate(2, other))
    with pytest.raises(InvalidArgument, match=message) if message else nullcontext():
        check_floating_address(snapshot, address)


@pytest.mark.parametrize("interfaces", [("192.168.1.1/24", "eth0"), ("192.168.1.1/24",) * 33])
def test_invalid_interfaces_are_not_stored(interfaces: tuple[str, ...]) -> None:
    assert not sanitize_floating_status(FloatingStatus(interfaces=interfaces)).interfaces
