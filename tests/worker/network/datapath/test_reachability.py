"""When a peer counts as unreachable or recovered, and when the node itself counts as broken."""

import pytest

from pyswarm.worker.network.datapath.findings import isolation_problems
from pyswarm.worker.network.datapath.reachability import Reachability
from pyswarm.worker.network.model.peer_paths import PeerPath, Tunnel

PATH = PeerPath(Tunnel.OVERLAY, 2)


def states(outcomes: str) -> str:
    """For probes that are answered (+) or lost (-), return the state after each: reachable (.) or not (x)."""
    reachability, result = Reachability(), ""
    reachability.record_probe(PATH)
    for outcome in outcomes:
        for _ in range(3 * (outcome == "+")):  # one answer for each kind of probe
            reachability.record_answer(PATH)
        reachability.record_probe(PATH)
        result += "x" if PATH in reachability.unreachable else "."
    return result


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        pytest.param("+--+--+", ".......", id="two losses in a row change nothing"),
        pytest.param("+----++++", "...xxxx..", id="three losses, three answers"),
        pytest.param("---++-++-++-", "..xxxxxxxxxx", id="a lossy way does not flap"),
        pytest.param("---+++---++++++", "..xxx...xxxxxx.", id="a relapse doubles the wait"),
        pytest.param("---" + "+" * 48 + "---+++", "..xxx" + "." * 48 + "xxx.", id="an old outage is forgotten"),
    ],
)
def test_a_peer_becomes_unreachable_and_recovers_with_hysteresis(outcomes: str, expected: str) -> None:
    assert states(outcomes) == expected


def test_a_peer_that_left_is_forgotten() -> None:
    reachability = Reachability()
    for _ in range(10):
        reachability.record_probe(PATH)
    assert reachability.unreachable == reachability.silent == {PATH}
    reachability.retain(())
    assert reachability.unreachable == reachability.silent == set()


PLAIN = [PeerPath(tunnel, number) for tunnel in (Tunnel.OVERLAY, Tunnel.MESH) for number in (2, 3)]
ENCRYPTED = [PeerPath(Tunnel.ENCRYPTED, number) for number in (2, 3)]


@pytest.mark.parametrize(
    ("probed", "silent", "ports"),
    [
        pytest.param(PLAIN + ENCRYPTED, PLAIN, ["4789"], id="no peer on the plain port"),
        pytest.param(PLAIN + ENCRYPTED, ENCRYPTED, ["4790"], id="no peer on the encrypted port"),
        pytest.param(PLAIN, PLAIN[::2], [], id="one of two peers"),
        pytest.param(PLAIN[::2], PLAIN[::2], [], id="the only peer, through two tunnels"),
    ],
)
def test_a_node_is_isolated_when_it_reaches_none_of_several_peers(
    probed: list[PeerPath], silent: list[PeerPath], ports: list[str]
) -> None:
    assert [problem.what.split()[-1] for problem in isolation_problems(probed, silent, port=4789)] == ports
