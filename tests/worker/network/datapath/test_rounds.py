"""When peers are probed, what missing answers mean, and the resulting messages."""

from collections import Counter
from collections.abc import Callable, Collection

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.network.peer_nodes import full_update, peer, views_of

from pyswarm.common.heartbeat_timing import LATENESS_SECONDS_MAX, grace_seconds
from pyswarm.proto.model.network_views import Endpoint, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.datapath import probes
from pyswarm.worker.network.datapath.findings import Fault, problems_of
from pyswarm.worker.network.datapath.probes import Kind, Probe
from pyswarm.worker.network.datapath.rounds import (
    ATTEMPTS_PER_SECOND_MAX,
    Rounds,
    Target,
    Verdict,
    affects_paths,
    paths_of,
)
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates

OWN = DataPath("10.9.0.1", 1500)
PATH = PeerPath(Tunnel.OVERLAY, 2)


def rounds_of(*numbers: int) -> Rounds:
    rounds = Rounds()
    rounds.set_paths({PeerPath(Tunnel.OVERLAY, number): Target(peer(number), 1450) for number in numbers}, 0.0)
    return rounds


def play(rounds: Rounds, seconds: range, passing: Callable[[int], Collection[Kind]]) -> list[tuple[int, PeerPath]]:
    """Return when which path was tried; `passing` returns what is answered in a second."""
    tried = []
    for now in seconds:
        for path, kinds in list(rounds.attempts(now)):
            tried.append((now, path))
            for kind in kinds:
                if kind in passing(now):
                    rounds.answered(path, kind, now)
    return tried


def test_a_peer_is_probed_at_once_and_then_every_five_seconds():
    assert [now for now, _ in play(rounds_of(2), range(12), lambda _: set(Kind))] == [0, 5, 10]


def test_a_peer_that_is_down_leaves_the_views_before_a_fault_is_reported():
    rounds = rounds_of(2)
    play(rounds, range(int(grace_seconds(1.0) + LATENESS_SECONDS_MAX) + 5), lambda _: ())
    assert rounds.faults == {}


def test_a_peer_in_the_mesh_counts_as_reached_from_its_answers_until_a_fault_is_found():
    rounds = Rounds()
    rounds.set_paths(
        {PeerPath(Tunnel.MESH, 2): Target(peer(2), 1450), PeerPath(Tunnel.OVERLAY, 3): Target(peer(3), 1450)}, 0.0
    )
    reached = []
    for seconds, passing in ((range(4), ()), (range(4, 8), Kind), (range(8, 25), ()), (range(25, 90), ())):
        play(rounds, seconds, lambda _, passing=passing: set(passing))
        reached.append(sorted(rounds.reached_in_mesh))
    assert reached == [[], [2], [2], []]


def test_a_node_that_was_frozen_reports_no_peer_fault():
    rounds = rounds_of(2)
    play(rounds, range(0, 5000, 1000), lambda _: ())
    assert rounds.faults == {}


def test_heavy_packet_loss_is_not_reported_as_a_checksum_or_mtu_fault():
    rounds = rounds_of(2)
    play(rounds, range(300), lambda now: {Kind.SMALL} if now % 6 == 0 else ())
    assert rounds.faults == {}


def test_a_peer_with_a_new_address_starts_without_faults():
    rounds = rounds_of(2)
    play(rounds, range(30), lambda _: ())
    assert rounds.faults == {PATH: Verdict.PEER_SILENT}
    rounds.set_paths({PATH: Target(peer(2, address="10.9.0.7"), 1450)}, 30.0)
    assert rounds.faults == {}


@pytest.mark.long
def test_thousands_of_peers_are_all_probed_and_no_second_has_more_than_its_share():
    tried = play(rounds_of(*range(2, 3002)), range(100), lambda _: set(Kind))
    assert max(Counter(now for now, _ in tried).values()) == ATTEMPTS_PER_SECOND_MAX
    assert len({path for _, path in tried}) == 3000


@pytest.mark.parametrize(
    ("settings", "mtu", "path", "full_bytes"),
    [
        pytest.param({}, 9000, PATH, 1450, id="what this node's link takes"),
        pytest.param({}, 1400, PATH, 1350, id="what the peer's link takes"),
        pytest.param({"mtu": 1200}, 1500, PATH, 1200, id="the network's MTU option"),
        pytest.param({"is_encrypted": True}, 1500, PeerPath(Tunnel.ENCRYPTED, 2), 1390, id="less what encryption adds"),
    ],
)
def test_a_full_probe_is_as_long_as_a_containers_packet(settings: dict, mtu: int, path: PeerPath, full_bytes: int):
    other = peer(2, mtu=mtu)
    assert paths_of(views_of(1, peer(1), other, **settings), OWN) == {path: Target(other, full_bytes)}


def test_a_peer_that_joins_another_network_adds_a_path():
    secret = NetworkViewUpdate("secret", NetworkSettings(is_encrypted=True))
    views, _ = apply_updates(Views(), [full_update(1, peer(2)), NetworkUpdate(networks=(secret,))])
    joins = NetworkViewUpdate("secret", endpoints=(Endpoint("10.0.32.2", 2),), peers=(peer(2),))
    views, changes = apply_updates(views, [NetworkUpdate(networks=(joins,))])
    assert affects_paths(changes)
    assert set(paths_of(views, OWN)) == {PATH, PeerPath(Tunnel.ENCRYPTED, 2)}


def test_peers_with_the_same_fault_share_one_message_across_tunnels():
    faults = [Fault(tunnel, Verdict.NO_ANSWERS, Target(peer(n), 1450)) for tunnel in Tunnel for n in range(2, 9)]
    faults.append(Fault(Tunnel.MESH, Verdict.PEER_SILENT, Target(peer(9, address="fd09::9"), 1450)))
    assert [problem.what for problem in problems_of(faults, own=peer(1), port=4789)] == [
        "n1 uses IPv4 for the data path, but n9 uses IPv6",
        "n2, n3, n4 and 4 more nodes receive no packets from n1 on udp 4789",
        "n2, n3, n4 and 4 more nodes receive no packets from n1 on udp 4790",
    ]


NUMBERS = st.integers(1, 65535)
NOTES = st.builds(probes.Note, st.booleans(), st.binary(min_size=8, max_size=8))


@given(st.builds(Probe, st.sampled_from(Kind), NUMBERS, NUMBERS, st.booleans(), NOTES), st.integers(0, 9000))
def test_a_probe_survives_encoding_and_decoding(probe: Probe, full_bytes: int):
    assert probes.decode(probes.encode(probe, full_bytes=full_bytes)) == probe


def test_a_probe_with_an_unfinished_checksum_or_that_is_truncated_is_ignored():
    sent = probes.encode(Probe(Kind.OFFLOADED, 1, 2))
    assert probes.decode(b"\0" + sent[1:]) is None
    assert [length for length in range(len(sent)) if probes.decode(sent[:length])] == []
