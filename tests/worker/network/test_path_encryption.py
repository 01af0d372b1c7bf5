"""The overlay and the routing mesh on a path that is encrypted, or changes over, with a capture of the uplink.

Where the kernel has no WireGuard, only the cases with a stand-in run, and tests/vm runs the others.
"""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from lib.network.cluster import wait_until
from lib.network.encrypted_pair import MARKER, UPGRADED, WAYS, EncryptedPair, encrypted_pair
from lib.network.overlay_nodes import PORT, PlainCable

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.network.datapath import key_rotation, rounds
from pyswarm.worker.network.mesh import mesh
from pyswarm.worker.network.model.peer_paths import PathState
from pyswarm.worker.network.model.tunnel_addressing import OVERLAY_VNI
from pyswarm.worker.network.node.changeover_file import read_changeover

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rounds, "ROUND_SECONDS", 0.5)
    monkeypatch.setattr(key_rotation, "LISTEN_SECONDS", 0.0)


@pytest.fixture(params=["stand-in", "wireguard"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[EncryptedPair]:
    with encrypted_pair(tmp_path, has_wireguard=request.param == "wireguard") as made:
        yield made


def readable_ways(pair: EncryptedPair) -> list[str]:
    return [way for way in WAYS if pair.is_readable(*pair.connect(way))]


def time_out_quickly(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(rounds.Rounds, "_max_attempts", lambda _: 1)


@pytest.mark.parametrize("has_wireguard", [False, True], ids=["stand-in", "wireguard"])
@pytest.mark.parametrize("prefix", ["10.9.0.", "fd09::"])
def test_a_new_path_is_never_readable(tmp_path: Path, has_wireguard: bool, prefix: str) -> None:
    with encrypted_pair(tmp_path, has_wireguard=has_wireguard, prefix=prefix) as pair:
        with pair.capturing() as frames:
            pair.start(encrypts=True)
            assert readable_ways(pair) == []
        assert not any(b"pyswarm probe" in frame for frame in frames)
        assert pair.connect("mesh")[1].getpeername()[0] == "10.9.0.200"
        assert f"mtu {1370 if ':' in prefix else 1390}" in pair.tasks[1].ip("link", "show", "eth0")


def test_a_plain_path_changes_over_and_back_under_transfers_in_full_packets(pair: EncryptedPair) -> None:
    pair.start()
    assert readable_ways(pair) == list(WAYS)
    # A client on the internet may never get an ICMP error.
    pair.cluster.outside.nft(
        "table ip deaf { chain in { type filter hook input priority 0; meta l4proto icmp drop; }; }"
    )

    with pair.transferring() as earlier:
        pair.announce(**UPGRADED)
        assert wait_until(lambda: pair.states() == {PathState.ENCRYPTED})
        assert not any(pair.is_readable(*connection) for connection in earlier)
    assert readable_ways(pair) == []
    assert read_changeover(pair[1].paths) == pair[1].networks.views.changeover

    with pair.transferring():
        pair.announce(encrypts=False, plain_until=0.0)
    assert readable_ways(pair) == list(WAYS)
    assert "pswmeshwg" not in pair[1].host.ip("link")


def test_a_plain_path_stays_while_the_port_is_blocked_and_names_it(
    pair: EncryptedPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair.start()
    with pair.wireguard_blocked(), monkeypatch.context() as patch:
        time_out_quickly(patch)
        pair.announce(**UPGRADED)
        assert wait_until(lambda: "`ufw allow 4790/udp`" in pair.problems())
        assert pair.states() == {PathState.TRIAL}
        assert readable_ways(pair) == list(WAYS)
    assert wait_until(lambda: pair.states() == {PathState.ENCRYPTED} and not pair.problems())


def test_a_node_that_cannot_set_up_wireguard_stays_in_service_and_says_why(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with encrypted_pair(tmp_path, has_wireguard=False) as pair:
        pair.start()
        with monkeypatch.context() as patch:
            patch.setattr(PlainCable, "converge", Mock(side_effect=FailedPrecondition("udp 4790 is in use")))
            pair.announce(**UPGRADED)
            assert readable_ways(pair) == list(WAYS)
            assert [problem.keeps_path_plain for problem in pair[1].networks.problems()] == [True]
            assert pair[1].networks.conditions() == ()
        assert wait_until(lambda: pair.states() == {PathState.ENCRYPTED} and not pair.problems())


def test_a_rootless_node_encrypts_its_mesh_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mesh, "in_user_namespace", lambda: True)
    with encrypted_pair(tmp_path, has_wireguard=False) as pair:
        pair.start(encrypts=True)
        assert readable_ways(pair) == []


def test_a_path_that_has_changed_over_never_falls_back(pair: EncryptedPair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.start(**UPGRADED)
    assert wait_until(lambda: pair.states() == {PathState.ENCRYPTED})
    connections = [pair.connect(way) for way in WAYS]
    time_out_quickly(monkeypatch)
    with pair.wireguard_blocked(), pair.capturing() as frames:
        for near, far in connections:
            near.send(MARKER)
            far.send(MARKER)
        assert wait_until(lambda: "on udp 4790" in pair.problems())
    assert "4789" not in pair.problems()
    assert not any(MARKER in frame for frame in frames)


def test_lost_rules_and_devices_expose_nothing_and_come_back(pair: EncryptedPair) -> None:
    pair.start(encrypts=True)
    with pair.capturing() as frames, pair.transferring():
        pair[2].host.nft("delete table netdev pyswarm_mesh")
        pair[2].host.ip("link", "delete", "pswmeshwg")
        assert wait_until(lambda: "pswmeshwg" in pair[2].host.ip("link"))
    assert not any(MARKER in frame for frame in frames)


def test_an_encrypted_path_accepts_no_plain_packet_from_the_peers_address(pair: EncryptedPair) -> None:
    pair.start(encrypts=True)
    for name, hook in (("arrived", "prerouting priority -400"), ("accepted", "input priority 0")):
        pair[2].host.nft(f"table ip {name} {{ chain count {{ type filter hook {hook}; udp sport 999 counter; }}; }}")
    sender = pair[1].host.listen("0.0.0.0", 999, socket.SOCK_DGRAM)
    sender.sendto(b"\x08\0\0\0" + OVERLAY_VNI.to_bytes(3) + bytes(51), ("10.9.0.2", PORT))
    assert wait_until(lambda: "packets 1 " in pair[2].host.nft("list table ip arrived"))
    assert "packets 0 " in pair[2].host.nft("list table ip accepted")


def test_a_wireguard_rotation_waits_for_a_node_without_managers_and_then_needs_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_rotation, "REPORT_SECONDS", 0.0)
    with encrypted_pair(tmp_path, has_wireguard=True) as pair:
        pair.start(encrypts=True)
        with pair.capturing() as frames, pair.transferring():
            pair.announce(only=1, key_generation=1)
            assert wait_until(lambda: "waits for n2" in pair.problems())
            assert not pair.data_path(1).rotated_key

            # Node 2 gets the next key, and nothing after that.
            next_key = (described := pair.data_path(1)).next_key
            pair[1].data_path = described
            pair.announce(only=2, key_generation=0)
            assert wait_until(lambda: pair.data_path(1).rotated_key == next_key)
            assert wait_until(
                lambda: any(next_key in line and "240.0.0.1/32" in line for line in wg(pair, 2, "allowed-ips"))
            )
        assert wg(pair, 1, "public-key") == [next_key]
        assert not any(MARKER in frame for frame in frames)


def test_wireguard_rotations_on_both_nodes_lose_no_datagram(tmp_path: Path) -> None:
    with encrypted_pair(tmp_path, has_wireguard=True) as pair:
        pair.start(encrypts=True)
        pair.connect("overlay")
        server = pair.tasks[2].listen("0.0.0.0", 53, socket.SOCK_DGRAM)
        client = pair.tasks[1].call("10.200.0.12", 53, socket.SOCK_DGRAM)

        def has_rotated(former_keys: set[str]) -> bool:
            """Exchange datagrams, and act as the managers."""
            for _ in range(20):
                client.send(b"?")
                server.sendto(b"!", server.recvfrom(1)[1])
                assert client.recv(1) == b"!"
            described = [pair.data_path(number) for number in (1, 2)]
            if described != [node.data_path for node in pair.cluster.nodes]:
                pair[1].data_path, pair[2].data_path = described
                pair.announce()
            return all(path.rotated_key not in former_keys and not path.next_key for path in described)

        for generation in (1, 2):
            former_keys = {pair.data_path(number).rotated_key for number in (1, 2)}
            pair.announce(key_generation=generation)
            assert wait_until(lambda: has_rotated(former_keys))  # noqa: B023
        assert wg(pair, 1, "peers") == [pair.data_path(2).rotated_key]


def wg(pair: EncryptedPair, number: int, what: str) -> list[str]:
    command = ["wg", "show", "pswwg", what]
    return pair[number].overlay.run(lambda: subprocess.check_output(command, text=True)).splitlines()
