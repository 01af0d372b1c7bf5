"""Node numbers are unique, and a removed node's number is not reused soon."""

import pytest
from lib.network.expected_views import a_peer_node
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks import node_numbers
from pyswarm.manager.core.dispatcher.networks.node_numbers import NodeNumbers
from pyswarm.manager.store.snapshot import Snapshot


def test_a_number_that_is_not_written_yet_is_kept_for_its_node():
    snapshot = Snapshot.of(a_cluster(), a_node("a"), a_node("b"))
    numbers = NodeNumbers(snapshot)
    assert [numbers.number_for(snapshot, node_id) for node_id in "aba"] == [1, 2, 1]


@pytest.mark.parametrize("left", [(1, 2), (2, 4), ()])
def test_a_new_leader_gives_no_number_of_a_node_that_was_removed(left: tuple[int, ...]):
    removed = {f"n{number}": 1.0 for number in (1, 2, 3, 4) if number not in left}
    snapshot = Snapshot.of(replace(a_cluster(), blacklist=removed), *map(a_peer_node, left))
    assert NodeNumbers(snapshot).number_for(snapshot, "new") == 5


def test_free_numbers_are_reused_after_wrapping_around(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(node_numbers, "NUMBER_MAX", 3)
    numbers = NodeNumbers(Snapshot.of(a_peer_node(1), a_peer_node(2)))
    snapshot = Snapshot.of(a_peer_node(1), *map(a_node, "abc"))
    assert [numbers.number_for(snapshot, node_id) for node_id in "abc"] == [3, 2, 0]
