"""Two agents' path checks between network namespaces, and what `join` and `doctor` conclude from them."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.cli.library.path_checks.facts import PathFacts
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.proto.v1 import path_checks_pb2 as pb
from pyswarm.worker.network.datapath.path_check import check_paths

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ALL_OPEN = "the cluster's ports are open to and from m1"


def check(machine: Machine, outside: Path, prefix: str = "10.9.0.", timeout_seconds: float = 0.8) -> list[str]:
    """Return the lines of the findings, with `machine` as w1 and `outside` as m1."""
    own, peer = (
        pb.PathEnd(node_id=name, name=name, address=f"{prefix}{number}", data_address=f"{prefix}{number}")
        for number, name in ((1, "w1"), (2, "m1"))
    )

    def run(host: Machine, end: pb.PathEnd, other: pb.PathEnd) -> pb.PathReport:
        query = pb.PathCheckQuery(own=end, peers=[other], data_path_port=4789, timeout_seconds=timeout_seconds)
        return host.run(lambda: asyncio.run(check_paths(query)))

    with ThreadPoolExecutor() as threads:
        reports = list(threads.map(run, (machine, Machine(outside)), (own, peer), (peer, own)))
    own.report.CopyFrom(reports[0])
    peer.report.CopyFrom(reports[1])
    facts = PathFacts(pb.CheckPathsResponse(own=own, peers=[peer], data_path_port=4789), frozenset())
    return [line for each in path_findings(facts) for line in (each.message, *each.remedy.splitlines())]


def add_chain(machine: Machine, kind: str, hook: str, rules: str) -> None:
    machine.nft(f"table ip wall {{ chain {hook} {{ type {kind} hook {hook} priority 0; {rules}; }}; }}")


@pytest.mark.parametrize("prefix", ["10.9.0.", "fd00:9::"])
def test_open_ports_need_no_timeout_even_if_another_socket_has_them(machine: Machine, outside: Path, prefix: str):
    machine.ip("address", "add", "fd00:9::1/64", "dev", "uplink", "nodad")
    machine.ip("address", "add", "fd00:9::2/64", "dev", "uplink2", "nodad", namespace=outside)
    with machine.run(lambda: socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)) as tunnel:
        tunnel.bind(("::", 4789))
        assert check(machine, outside, prefix, timeout_seconds=3600) == [ALL_OPEN]


def test_stateful_firewalls_are_named_with_their_own_missing_rules(machine: Machine, outside: Path):
    add_chain(machine, "filter", "input", "ct state established accept; udp dport 4789 reject")
    add_chain(Machine(outside), "filter", "input", "ct state established accept; th dport { 4790, 7947 } drop")
    assert check(machine, outside) == [
        "ports of w1 (10.9.0.1) are blocked",
        "In the security group or firewall of w1, allow:",
        "  inbound UDP 4789 from 10.9.0.2/32 (plain tunnels between nodes)",
        "ports of m1 (10.9.0.2) are blocked",
        "In the security group or firewall of m1, allow:",
        "  inbound TCP 7947 from 10.9.0.1/32 (images and volume copies)",
        "  inbound UDP 4790 from 10.9.0.1/32 (encrypted tunnels between nodes)",
    ]


def test_an_output_filter_is_not_blamed_on_the_receiver(machine: Machine, outside: Path):
    add_chain(machine, "filter", "output", "udp dport 4790 drop")
    assert check(machine, outside)[1:] == [
        "On w1, allow outbound UDP 4790 to 10.9.0.2/32 (encrypted tunnels between nodes)."
    ]


@pytest.mark.parametrize(
    ("source", "words"), [("10.9.0.7", "--advertise-addr 10.9.0.7 self"), ("10.9.0.7:2000-2100", "translates ports")]
)
def test_the_kind_of_nat_is_recognized(machine: Machine, outside: Path, source: str, words: str):
    add_chain(machine, "nat", "postrouting", f"meta l4proto udp snat to {source}")
    assert words in " ".join(check(machine, outside))
