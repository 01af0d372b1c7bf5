"""A node's views follow from the updates alone, however they are split, and its followers get the differences."""

from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.complexity.growth import GROWTH_MAX, growth, steps_of
from lib.harness.examples import examples

from pyswarm.proto.model.network_views import (
    Endpoint,
    LocalNodeInfo,
    MeshViewUpdate,
    NetworkSettings,
    NetworkViewUpdate,
    Peer,
    Share,
)
from pyswarm.worker.network.model.views import Changes, Delta, NetworkUpdate, Views, apply_updates, as_update
from pyswarm.worker.network.node import view_file
from pyswarm.worker.network.node.view_file import ViewFile

PLACE = LocalNodeInfo(number=1, port=4789)
FRONT = NetworkSettings("front", "10.0.0.0/20", "10.0.0.1")
HERE, THERE = Endpoint("10.0.0.2", 1), Endpoint("10.0.0.3", 2)
W2 = Peer(2, "w2", "192.0.2.2")
FIRST = NetworkUpdate(True, PLACE, (NetworkViewUpdate("f", FRONT, (HERE, THERE), peers=(Peer(1), W2)),))


def views_of(*updates: NetworkUpdate) -> Views:
    return apply_updates(Views(), updates)[0]


def test_a_new_session_that_repeats_the_same_state_changes_nothing():
    views = views_of(FIRST)
    assert apply_updates(views, [FIRST]) == (views, Changes())


def test_a_complete_update_removes_what_it_does_not_list():
    views, changes = apply_updates(views_of(FIRST), [NetworkUpdate(is_complete=True)])
    assert views == Views(PLACE)
    (change,) = changes.networks
    assert (change.settings, set(change.endpoints)) == (Delta(FRONT, None), {Delta(HERE, None), Delta(THERE, None)})
    assert changes.peers == (Delta(W2, None),)


def test_a_peer_stays_while_any_view_has_it_and_the_node_is_not_its_own_peer():
    views = views_of(
        FIRST, NetworkUpdate(mesh=(MeshViewUpdate(True, peers=(W2,)),)), NetworkUpdate(gone_networks=("f",))
    )
    assert dict(views.peers) == {2: W2}
    assert apply_updates(views, [NetworkUpdate(is_mesh_gone=True)])[1].peers == (Delta(W2, None),)


def test_of_a_local_network_the_node_keeps_its_own_endpoints_alone():
    local = NetworkViewUpdate("l", NetworkSettings(is_local=True), (HERE, THERE), peers=(W2,))
    views = views_of(NetworkUpdate(place=PLACE, networks=(local,)))
    assert (list(views.networks["l"].endpoints.values()), dict(views.peers)) == ([HERE], {})


def test_a_removed_network_is_ordered_before_one_that_takes_its_subnet():
    _, changes = apply_updates(
        views_of(FIRST), [NetworkUpdate(networks=(NetworkViewUpdate("a", FRONT),), gone_networks=("f",))]
    )
    assert [change.id for change in changes.networks] == ["f", "a"]


def some(things: st.SearchStrategy) -> st.SearchStrategy:
    return st.lists(things, max_size=2).map(tuple)


IDS, NUMBERS, ADDRESSES = st.sampled_from("ab"), st.integers(1, 3), st.sampled_from(["10.0.0.2", "10.0.0.3"])
PEERS = some(st.builds(Peer, NUMBERS))
SHARES = some(st.builds(Share, node_number=NUMBERS, tasks=st.integers(0, 2)))
UPDATES = st.builds(
    NetworkUpdate,
    is_complete=st.sampled_from([False, False, True]),
    place=st.just(PLACE),
    networks=some(
        st.builds(
            NetworkViewUpdate,
            id=IDS,
            settings=st.none() | st.just(FRONT),
            endpoints=some(st.builds(Endpoint, ADDRESSES, NUMBERS, is_serving=st.booleans())),
            peers=PEERS,
            gone_endpoints=some(ADDRESSES),
            gone_peers=some(NUMBERS),
            serving=some(ADDRESSES),
            leaving=some(ADDRESSES),
        )
    ),
    mesh=some(st.builds(MeshViewUpdate, st.booleans(), SHARES, PEERS)),
    gone_networks=st.lists(IDS, max_size=1).map(tuple),
)


@pytest.mark.long
@settings(max_examples=examples(60), derandomize=True)
@given(st.lists(st.lists(UPDATES, max_size=2), max_size=4))
def test_changes_add_up_to_the_views_in_any_split(batches: list[list[NetworkUpdate]]):
    views, followed = Views(), set()
    for batch in batches:
        views, changes = apply_updates(views, batch)
        turns = [(change.id, turn) for change in changes.networks for turn in change.endpoints]
        for where, (old, new) in (*turns, *(("", turn) for turn in (*changes.peers, *changes.shares))):
            assert old is None or (where, old) in followed
            followed = followed - {(where, old)} | ({(where, new)} if new else set())
    assert views == views_of(*(update for batch in batches for update in batch)) == views_of(as_update(views))
    endpoints = {(id, each) for id, view in views.networks.items() for each in view.endpoints.values()}
    assert followed == endpoints | {("", each) for each in (*views.peers.values(), *views.mesh.shares.values())}


def whole_of(size: int) -> NetworkUpdate:
    endpoints = tuple(Endpoint(f"10.0.{n // 256}.{n % 256}", n) for n in range(size))
    return NetworkUpdate(
        place=PLACE, networks=(NetworkViewUpdate("f", FRONT, endpoints, peers=tuple(map(Peer, range(size)))),)
    )


@pytest.mark.long
def test_the_cost_of_an_update_depends_on_its_size_and_not_on_the_views():
    def taking(size: int) -> Callable[[], object]:
        update = whole_of(size)
        return lambda: apply_updates(Views(), [update])

    assert growth(taking, (100, 1_000)) <= GROWTH_MAX
    one = [NetworkUpdate(networks=(NetworkViewUpdate("f", gone_endpoints=("10.0.0.3",)),))]
    small, large = views_of(whole_of(10)), views_of(whole_of(1_000))
    assert steps_of(lambda: apply_updates(large, one)) == steps_of(lambda: apply_updates(small, one))


def written(path: Path, *updates: NetworkUpdate) -> Views:
    file, views = ViewFile(path), Views()
    for update in updates:
        views, _ = apply_updates(views, [update])
        file.add([update], views)
    return views


def coming_and_going(times: int) -> list[NetworkUpdate]:
    both = (NetworkViewUpdate("f", gone_endpoints=(THERE.address,)), NetworkViewUpdate("f", endpoints=(THERE,)))
    return [NetworkUpdate(networks=(both[n % 2],)) for n in range(times)]


def test_the_next_worker_reads_the_stored_views_and_the_file_stays_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(view_file, "GARBAGE_BYTES_MIN", 1_000)
    views = written(tmp_path / "networks.log", FIRST, *coming_and_going(201))
    assert ViewFile(tmp_path / "networks.log").read() == views != views_of(FIRST)
    assert (tmp_path / "networks.log").stat().st_size < 2_000


def test_a_torn_line_ends_the_file_and_the_next_update_repairs_it(tmp_path: Path):
    path = tmp_path / "networks.log"
    written(path, FIRST, *coming_and_going(1))
    path.write_bytes(path.read_bytes()[:-5])
    file = ViewFile(path)
    assert file.read() == views_of(FIRST)
    file.add([NetworkUpdate(is_complete=True)], Views(PLACE))
    assert ViewFile(path).read() == Views(PLACE)
