"""Which paths are plain, encrypted or closed, what is probed on them, and whom a key rotation waits for."""

import base64

import pytest
from lib.network.peer_nodes import full_update, peer
from msgspec.structs import replace

from pyswarm.proto.model.network_views import Endpoint, NetworkViewUpdate, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.datapath.key_rotation import Heard, key_prefix, peers_in_use, unaware_peers
from pyswarm.worker.network.datapath.probes import Note
from pyswarm.worker.network.datapath.rounds import paths_of, tunnels_of
from pyswarm.worker.network.model.peer_paths import PathState, PathStates, Tunnel, changes_path_states
from pyswarm.worker.network.model.updates import Changeover, NetworkUpdate
from pyswarm.worker.network.model.views import Views, apply_updates
from pyswarm.worker.network.model.wireguard_peers import to_wireguard_peers
from pyswarm.worker.network.overlay.remotes import Remotes

KEY, NEXT_KEY = (base64.b64encode(bytes([byte]) * 32).decode() for byte in (1, 2))
OWN = DataPath("10.9.0.1", 1500, public_key=KEY, can_encrypt=True)
UPGRADE, PUBLIC = 100.0, "192.88.99.2"
OLD = peer(2, public_key=KEY, can_encrypt=True, joined_at=UPGRADE)
NEW = replace(OLD, joined_at=UPGRADE + 1)
SWITCHED, FINISHED = Changeover(UPGRADE, frozenset({2})), Changeover(UPGRADE, frozenset({2}), frozenset({2}))


def views_with(other: Peer, changeover: Changeover | None = None, *, encrypts: bool = True, **settings: bool) -> Views:
    update = full_update(1, peer(1), other, **settings)
    assert update.place is not None
    place = replace(update.place, encrypts=encrypts, plain_until=UPGRADE)
    endpoints = NetworkUpdate(networks=(NetworkViewUpdate("net", endpoints=(Endpoint("10.0.16.5", 2),)),))
    return apply_updates(Views(), [replace(update, place=place, changeover=changeover), endpoints])[0]


def unable(other: Peer, address: str = "10.9.0.2") -> Peer:
    return replace(other, can_encrypt=False, public_key="", address=address)


@pytest.mark.parametrize(
    ("other", "changeover", "state", "routed_by", "probed"),
    [
        (NEW, None, PathState.ENCRYPTED, "wireguard", {Tunnel.ENCRYPTED}),
        (OLD, None, PathState.TRIAL, "plain", {Tunnel.OVERLAY, Tunnel.ENCRYPTED}),
        (OLD, SWITCHED, PathState.SWITCHED, "wireguard", {Tunnel.ENCRYPTED}),
        (OLD, FINISHED, PathState.ENCRYPTED, "wireguard", {Tunnel.ENCRYPTED}),
        (OLD, replace(FINISHED, plain_until=1.0), PathState.TRIAL, "plain", {Tunnel.OVERLAY, Tunnel.ENCRYPTED}),
        (unable(NEW), None, PathState.PLAIN, "plain", {Tunnel.OVERLAY}),
        (unable(NEW, PUBLIC), None, PathState.CLOSED, "", set()),
        (unable(OLD, PUBLIC), None, PathState.PLAIN, "plain", {Tunnel.OVERLAY}),
        (unable(OLD, PUBLIC), FINISHED, PathState.CLOSED, "", set()),
    ],
)
def test_the_state_of_a_path_decides_its_route_and_its_probes(
    other: Peer, changeover: Changeover | None, state: PathState, routed_by: str, probed: set[Tunnel]
) -> None:
    views = views_with(other, changeover)
    assert PathStates(views, OWN).of(other) is state
    routes = {name: Remotes(views, OWN, is_encrypted=name == "wireguard").hops() for name in ("plain", "wireguard")}
    assert "".join(name for name, hops in routes.items() if hops) == routed_by
    assert {path.tunnel for path in paths_of(views, OWN)} == probed


def test_a_node_that_has_switched_still_answers_plain_probes_until_its_peer_has_too() -> None:
    for changeover, is_answering in ((SWITCHED, True), (FINISHED, False)):
        views = views_with(OLD, changeover)
        assert (Tunnel.OVERLAY in tunnels_of(views, OWN)) == is_answering
        assert bool(Remotes(views, OWN, is_encrypted=False).peers) == is_answering


@pytest.mark.parametrize("encrypts", [False, True])
def test_an_encrypted_network_never_uses_a_plain_path(encrypts: bool) -> None:
    for other in (OLD, unable(OLD)):
        views = views_with(other, encrypts=encrypts, is_encrypted=True)
        assert not Remotes(views, OWN, is_encrypted=False).hops()
        assert bool(Remotes(views, OWN, is_encrypted=True).hops()) == bool(other.public_key)


def test_a_changeover_needs_this_nodes_own_probe_before_the_peers_word_counts() -> None:
    assert PathStates(views_with(OLD), OWN).advanced(passed=(), switched=[OLD]) is None
    assert PathStates(views_with(OLD), OWN).advanced(passed=[OLD], switched=[OLD]) == SWITCHED
    assert PathStates(views_with(OLD, SWITCHED), OWN).advanced(passed=[OLD], switched=[OLD]) == FINISHED


@pytest.mark.parametrize(("changed", "needs_resync"), [(unable(OLD), True), (replace(OLD, next_key=NEXT_KEY), False)])
def test_only_a_change_that_may_move_routes_needs_a_full_resync(changed: Peer, needs_resync: bool) -> None:
    before = views_with(OLD)
    after, changes = apply_updates(before, [NetworkUpdate(networks=(NetworkViewUpdate("net", peers=(changed,)),))])
    assert changes_path_states(before, after, changes) == needs_resync


def test_both_keys_of_a_rotating_peer_may_send_and_packets_go_to_the_next_after_its_handshake() -> None:
    def allowed(*handshaken: bytes) -> list[list[str]]:
        entries = to_wireguard_peers(replace(OLD, next_key=NEXT_KEY), 4790, handshaken)
        return [[address for address, _ in entry.allowed] for entry in entries]

    assert allowed(base64.b64decode(KEY)) == [["240.0.0.2", "240.2.0.2"], ["240.3.0.2"]]
    assert allowed(base64.b64decode(NEXT_KEY)) == [["240.2.0.2"], ["240.0.0.2", "240.3.0.2"]]


@pytest.mark.parametrize(
    ("probed", "heard", "is_awaited"),
    [
        pytest.param({2}, {}, True, id="silent"),
        pytest.param({2}, {2: Heard(Note(next_key=key_prefix(KEY)), 999)}, True, id="knows another key"),
        pytest.param({2}, {2: Heard(Note(next_key=key_prefix(NEXT_KEY)), 999)}, False, id="knows the key"),
        pytest.param(set(), {2: Heard(Note(), 999)}, True, id="marked down, but running"),
        pytest.param(set(), {2: Heard(Note(), 0)}, False, id="down for long"),
    ],
)
def test_a_rotation_waits_for_every_running_peer(probed: set[int], heard: dict[int, Heard], is_awaited: bool) -> None:
    peers = peers_in_use(views_with(OLD), probed, heard, now=1000)
    assert unaware_peers(peers, heard, next_key=NEXT_KEY) == [OLD] * is_awaited
