"""A node's views follow from the updates alone, however they are split, and its followers get the differences."""

from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.growth import GROWTH_MAX, growth, steps_of

from pyswarm.proto.model.network_views import Endpoint, MeshNews, NetworkNews, NetworkSettings, OwnPlace, Peer, Share
from pyswarm.worker.network import view_file
from pyswarm.worker.network.view_file import ViewFile
from pyswarm.worker.network.views import Changes, News, Turn, Views, after, as_news

PLACE = OwnPlace(number=1, port=4789)
FRONT = NetworkSettings("front", "10.0.0.0/20", "10.0.0.1")
HERE, THERE = Endpoint("10.0.0.2", 1), Endpoint("10.0.0.3", 2)
W2 = Peer(2, "w2", "192.0.2.2")
FIRST = News(True, PLACE, (NetworkNews("f", FRONT, (HERE, THERE), peers=(Peer(1), W2)),))


def views_of(*news: News) -> Views:
    return after(Views(), news)[0]


def test_a_new_session_that_tells_the_same_changes_nothing():
    views = views_of(FIRST)
    assert after(views, [FIRST]) == (views, Changes())


def test_what_a_complete_set_does_not_name_is_gone():
    views, changes = after(views_of(FIRST), [News(is_complete=True)])
    assert views == Views(PLACE)
    (change,) = changes.networks
    assert (change.settings, set(change.endpoints)) == (Turn(FRONT, None), {Turn(HERE, None), Turn(THERE, None)})
    assert changes.peers == (Turn(W2, None),)


def test_a_peer_stays_while_any_view_has_it_and_the_node_is_not_its_own():
    views = views_of(FIRST, News(mesh=(MeshNews(True, peers=(W2,)),)), News(gone_networks=("f",)))
    assert dict(views.peers) == {2: W2}
    assert after(views, [News(is_mesh_gone=True)])[1].peers == (Turn(W2, None),)


def test_of_a_local_network_the_node_keeps_its_own_endpoints_alone():
    local = NetworkNews("l", NetworkSettings(is_local=True), (HERE, THERE), peers=(W2,))
    views = views_of(News(place=PLACE, networks=(local,)))
    assert (list(views.networks["l"].endpoints.values()), dict(views.peers)) == ([HERE], {})


def test_a_network_that_goes_comes_before_one_that_takes_its_subnet():
    _, changes = after(views_of(FIRST), [News(networks=(NetworkNews("a", FRONT),), gone_networks=("f",))])
    assert [change.id for change in changes.networks] == ["f", "a"]


def some(things: st.SearchStrategy) -> st.SearchStrategy:
    return st.lists(things, max_size=2).map(tuple)


IDS, NUMBERS, ADDRESSES = st.sampled_from("ab"), st.integers(1, 3), st.sampled_from(["10.0.0.2", "10.0.0.3"])
PEERS = some(st.builds(Peer, NUMBERS))
SHARES = some(st.builds(Share, node_number=NUMBERS, tasks=st.integers(0, 2)))
NEWS = st.builds(
    News,
    is_complete=st.sampled_from([False, False, True]),
    place=st.just(PLACE),
    networks=some(
        st.builds(
            NetworkNews,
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
    mesh=some(st.builds(MeshNews, st.booleans(), SHARES, PEERS)),
    gone_networks=st.lists(IDS, max_size=1).map(tuple),
)


@settings(max_examples=60, derandomize=True)
@given(st.lists(st.lists(NEWS, max_size=2), max_size=4))
def test_changes_add_up_to_the_views_in_any_split(batches: list[list[News]]):
    views, followed = Views(), set()
    for batch in batches:
        views, changes = after(views, batch)
        turns = [(change.id, turn) for change in changes.networks for turn in change.endpoints]
        for where, (old, new) in (*turns, *(("", turn) for turn in (*changes.peers, *changes.shares))):
            assert old is None or (where, old) in followed
            followed = followed - {(where, old)} | ({(where, new)} if new else set())
    assert views == views_of(*(news for batch in batches for news in batch)) == views_of(as_news(views))
    endpoints = {(id, each) for id, view in views.networks.items() for each in view.endpoints.values()}
    assert followed == endpoints | {("", each) for each in (*views.peers.values(), *views.mesh.shares.values())}


def whole_of(size: int) -> News:
    endpoints = tuple(Endpoint(f"10.0.{n // 256}.{n % 256}", n) for n in range(size))
    return News(place=PLACE, networks=(NetworkNews("f", FRONT, endpoints, peers=tuple(map(Peer, range(size)))),))


def test_news_cost_what_they_hold_and_not_what_is_known():
    def taking(size: int) -> Callable[[], object]:
        news = whole_of(size)
        return lambda: after(Views(), [news])

    assert growth(taking, (100, 1_000)) <= GROWTH_MAX
    one = [News(networks=(NetworkNews("f", gone_endpoints=("10.0.0.3",)),))]
    small, large = views_of(whole_of(10)), views_of(whole_of(1_000))
    assert steps_of(lambda: after(large, one)) == steps_of(lambda: after(small, one))


def written(path: Path, *told: News) -> Views:
    file, views = ViewFile(path), Views()
    for news in told:
        views, _ = after(views, [news])
        file.add([news], views)
    return views


def coming_and_going(times: int) -> list[News]:
    both = (NetworkNews("f", gone_endpoints=(THERE.address,)), NetworkNews("f", endpoints=(THERE,)))
    return [News(networks=(both[n % 2],)) for n in range(times)]


def test_the_next_worker_knows_what_this_one_was_told_and_the_file_stays_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(view_file, "GARBAGE_BYTES_MIN", 1_000)
    views = written(tmp_path / "networks.log", FIRST, *coming_and_going(201))
    assert ViewFile(tmp_path / "networks.log").read() == views != views_of(FIRST)
    assert (tmp_path / "networks.log").stat().st_size < 2_000


def test_a_line_that_was_torn_ends_the_file_and_the_next_news_mend_it(tmp_path: Path):
    path = tmp_path / "networks.log"
    written(path, FIRST, *coming_and_going(1))
    path.write_bytes(path.read_bytes()[:-5])
    file = ViewFile(path)
    assert file.read() == views_of(FIRST)
    file.add([News(is_complete=True)], Views(PLACE))
    assert ViewFile(path).read() == Views(PLACE)
