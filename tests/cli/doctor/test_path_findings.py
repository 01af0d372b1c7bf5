"""Conclusions from path checks. tests/worker/network/datapath/test_path_check.py has those from real packets."""

import pytest

from pyswarm.cli.library.path_checks.facts import Finding, PathFacts
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.proto.v1 import path_checks_pb2 as pb

PUBLIC, OTHER_PUBLIC = "192.88.99.1", "192.88.99.2"


def end(name: str, address: str, **sources: str) -> pb.PathEnd:
    """A node that has received all datagrams of the peers in `sources`, and no others."""
    peers = {id: pb.PeerObservation(received_udp_ports=[4789, 4790], source_address=ip) for id, ip in sources.items()}
    return pb.PathEnd(node_id=name, name=name, address=address, data_address=address, report=pb.PathReport(peers=peers))


def findings(
    own: pb.PathEnd, *peers: pb.PathEnd, seen: str = "", has_traffic: bool = False, encrypts: bool = False
) -> list[Finding]:
    response = pb.CheckPathsResponse(
        own=own,
        peers=peers,
        data_path_port=4789,
        caller_address=seen,
        has_unencrypted_traffic=has_traffic,
        encrypts_paths=encrypts,
    )
    return list(path_findings(PathFacts(response, frozenset({"10.0.0.5"}))))


def test_the_silence_of_an_older_or_unresponsive_peer_is_no_blocked_port() -> None:
    own, peer = end("w1", "10.0.0.5"), end("m1", "10.0.0.1")
    peer.ClearField("report")
    assert findings(own, peer) == []
    peer.error = "node m1 did not answer the leader"
    assert [finding.level for finding in findings(own, peer)] == ["note"]


def test_a_forgotten_public_address_is_named_even_if_no_datagram_arrives() -> None:
    nat, encryption = findings(end("w1", "10.0.0.5"), end("m1", PUBLIC), seen=OTHER_PUBLIC)
    assert f"`pyswarm node update --advertise-addr {OTHER_PUBLIC} self`" in nat.remedy
    assert encryption.check == "encryption"


def test_a_load_balancer_in_front_of_the_managers_is_no_nat() -> None:
    healthy = findings(end("w1", "10.0.0.5", m1="10.0.0.1"), end("m1", "10.0.0.1", w1="10.0.0.5"), seen=PUBLIC)
    assert [finding.level for finding in healthy] == ["ok"]
    blocked = findings(end("w1", "10.0.0.5"), end("m1", "10.0.0.1"), seen="10.0.0.99")
    assert {finding.check for finding in blocked} == {"paths"}


@pytest.mark.parametrize("advertised", ["10.0.0.5", OTHER_PUBLIC])
def test_two_nodes_behind_one_address_are_pointed_to_the_vpn_guide(advertised: str) -> None:
    peers = end("m1", PUBLIC, w2=OTHER_PUBLIC), end("w1", OTHER_PUBLIC)
    first, *_ = findings(end("w2", advertised), *peers, seen=OTHER_PUBLIC)
    assert f"w1 and w2 are both behind the address {OTHER_PUBLIC}" in first.message
    assert "docs/guides/several-sites.md" in first.remedy


def test_a_manager_that_advertises_its_private_address_is_named() -> None:
    own = end("w1", PUBLIC)
    own.error = "node w1 did not answer the leader"
    assert "m1 advertises the private address" in findings(own, end("m1", "10.0.0.1"), seen=PUBLIC)[0].message


@pytest.mark.parametrize(
    ("prefix", "has_traffic", "levels"),
    [("192.88.99.", True, ["warning"]), ("2a00::", False, ["note"]), ("100.64.0.", True, []), ("fd00::", True, [])],
)
def test_only_public_addresses_need_encryption(prefix: str, has_traffic: bool, levels: list[str]) -> None:
    own, peer = end("w1", f"{prefix}1", m1=f"{prefix}2"), end("m1", f"{prefix}2", w1=f"{prefix}1")
    assert [finding.level for finding in findings(own, peer, has_traffic=has_traffic)] == ["ok", *levels]


@pytest.mark.parametrize(
    ("prefix", "reason", "levels"),
    [("192.88.99.", "", []), ("192.88.99.", "no WireGuard", ["warning"]), ("10.0.0.", "no WireGuard", ["note"])],
)
def test_a_cluster_that_encrypts_names_the_node_that_cannot(prefix: str, reason: str, levels: list[str]) -> None:
    own, peer = end("w1", f"{prefix}1", m1=f"{prefix}2"), end("m1", f"{prefix}2", w1=f"{prefix}1")
    peer.plain_reason, peer.plain_remedy = reason, "Load it."
    _, *others = findings(own, peer, has_traffic=True, encrypts=True)
    assert [finding.level for finding in others] == levels
    assert all(("on m1, no WireGuard" in each.message, each.remedy) == (True, "Load it.") for each in others)


def test_both_ends_are_named_if_both_forgot_their_public_address() -> None:
    (nat,) = findings(end("w1", "10.0.0.5"), end("m1", "10.0.0.5"), seen=PUBLIC)
    assert f"--advertise-addr {PUBLIC} self" in nat.remedy
    assert "m1 advertises a private address too" in nat.remedy


@pytest.mark.parametrize("peer_private", ["10.0.0.1", "10.0.0.5"])
@pytest.mark.parametrize("is_peer_corrected", [False, True])
def test_tunnels_left_on_private_addresses_are_no_blocked_ports(peer_private: str, is_peer_corrected: bool) -> None:
    own, peer = end("w1", PUBLIC), end("m1", OTHER_PUBLIC)
    own.data_address, peer.data_address = "10.0.0.5", peer_private
    peer.local_address = peer_private if is_peer_corrected else ""
    (nat,) = findings(own, peer, seen=PUBLIC)
    assert f"--advertise-addr {PUBLIC} self" in nat.remedy
    assert (f"--advertise-addr {OTHER_PUBLIC} self" in nat.remedy) != is_peer_corrected
    assert "allow inbound UDP 4789-4790" in nat.remedy


def test_the_remedy_for_a_wrong_data_path_address_names_that_flag() -> None:
    own, peer = end("w1", PUBLIC), end("m1", OTHER_PUBLIC, w1=PUBLIC)
    own.data_address = "192.88.99.200"
    assert f"`pyswarm node update --data-path-addr {PUBLIC} self`" in findings(own, peer)[0].remedy


@pytest.mark.parametrize(
    ("advertised", "local_address", "may_have_moved"),
    [("10.0.0.4", "", True), ("10.0.0.5", "", False), ("w1.example.com", "", False), (PUBLIC, "10.0.0.5", False)],
)
def test_a_node_that_answers_only_at_its_tunnels_address_may_have_moved(
    advertised: str, local_address: str, may_have_moved: bool
) -> None:
    own, peer = end("m1", "10.0.0.1", w1="10.0.0.5"), end("w1", "10.0.0.5", m1="10.0.0.1")
    peer.address, peer.local_address = advertised, local_address
    own.report.peers["w1"].blocked_tcp_ports.append(7947)

    blocked = findings(own, peer)[0]
    assert ("`pyswarm node update --advertise-addr 10.0.0.5 self`" in blocked.remedy) == may_have_moved
    assert "inbound TCP 7947" in blocked.remedy
