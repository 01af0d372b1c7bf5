"""The findings of `pyswarm doctor` for which no lab host is broken; tests/e2e/test_doctor.py has the others."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.cli.doctor.cluster_findings import connectivity_findings, node_findings
from pyswarm.cli.doctor.facts import Chain, Disk, Facts, Machine, ManagerProbe, Node, Reply, StoredNodeStatus
from pyswarm.cli.doctor.machine_findings import FEATURES, machine_findings
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.proto.errors import Problem

DISK = Disk("/var/lib/pyswarm", "ext4", free_bytes=10 * 1024**3)
MACHINE = Machine(
    is_root=True,
    hostname="w1",
    kernel="6.1.0-18-amd64",
    features=dict.fromkeys(FEATURES, True),
    libraries=frozenset({"libnftables.so.1", "libseccomp.so.2"}),
    controllers=frozenset({"cpu", "memory", "pids"}),
    disks=(DISK,),
    dns_servers=("10.0.0.2",),
    addresses=("10.0.0.5",),
    programs=frozenset({"chronyd"}),
    tcp_ports=frozenset({5000}),
    udp_ports=frozenset(),
    default_drop_chains=(),
)
READY = StoredNodeStatus(state="ready", data_path_port=0)
NODE = Node(role="worker", port=2377, advertise_addr="10.0.0.5", daemons={"pyswarm-worker": True}, stored_status=READY)
REACHABLE = ManagerProbe(
    name="m1", port=2377, address="10.0.0.1", mtu=1500, tcp={2377: Reply.ANSWERED, 2378: Reply.ANSWERED}
)
UNREACHABLE = replace(
    REACHABLE, name="m2", tcp={2377: Reply.NO_RESPONSE, 2378: Reply.NO_RESPONSE}, udp={4789: Reply.NO_RESPONSE}
)


def problems(
    machine: Machine = MACHINE, node: Node = NODE, probes: tuple[ManagerProbe, ...] = (REACHABLE,)
) -> list[tuple[str, str]]:
    facts = Facts(
        machine=machine, node=node, data_path_port=4789, raft_port=7946, layers_port=7947, manager_probes=probes
    )
    findings: list[Finding] = [*machine_findings(facts), *node_findings(facts), *connectivity_findings(facts)]
    assert all(each.remedy for each in findings if each.level != "ok")
    return [(each.check, each.level) for each in findings if each.level != "ok"]


@pytest.mark.parametrize(("node", "start"), [(NODE, "This is normal"), (replace(NODE, role=""), "Open udp 4789")])
def test_a_silent_udp_port_is_normal_only_on_a_node(node: Node, start: str) -> None:
    probe = replace(REACHABLE, udp={4789: Reply.NO_RESPONSE})
    facts = Facts(
        machine=MACHINE, node=node, data_path_port=4789, raft_port=7946, layers_port=7947, manager_probes=(probe,)
    )
    (finding,) = (each for each in connectivity_findings(facts) if each.check == "udp")
    assert finding.remedy.startswith(start)


def test_a_healthy_node_has_no_problems() -> None:
    assert problems() == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "check", "level"),
    [
        ({"is_root": False}, "root", "warning"),
        ({"kernel": "5.15.0-91-generic"}, "kernel", "warning"),
        ({"features": {**MACHINE.features, "vxlan": None}}, "kernel", "note"),
        ({"features": {**MACHINE.features, "bridge_filter": False}}, "kernel", "warning"),
        ({"libraries": frozenset({"libseccomp.so.2"})}, "libraries", "error"),
        ({"disks": (replace(DISK, kind="nfs4"),)}, "disk", "error"),
        ({"disks": (replace(DISK, free_inodes=0),)}, "disk", "error"),
        ({"disks": (replace(DISK, free_inodes=50),)}, "disk", "warning"),
        ({"disks": (replace(DISK, free_bytes=10**8),)}, "disk", "warning"),
        ({"programs": frozenset()}, "clock", "note"),
        ({"programs": MACHINE.programs | {"kubelet"}}, "neighbours", "warning"),
        ({"programs": MACHINE.programs | {"docker-registry"}}, "neighbours", "warning"),
        ({"programs": MACHINE.programs | {"firewalld"}}, "firewall", "note"),
        ({"default_drop_chains": (Chain("inet", "filter"),)}, "firewall", "note"),
        ({"default_drop_chains": None}, "firewall", "note"),
        ({"starts_at_boot": False}, "boot", "warning"),
        ({"addresses": ("10.0.0.6",)}, "address", "warning"),
    ],
)
def test_one_fault_of_the_machine_is_one_finding(change: dict[str, Any], check: str, level: str) -> None:
    assert problems(replace(MACHINE, **change)) == [(check, level)]


@pytest.mark.parametrize(
    ("change", "check", "level"),
    [
        ({"daemons": None}, "node", "error"),
        ({"daemons": {"pyswarm-worker": False}}, "node", "error"),
        ({"is_locked": True}, "node", "error"),
        ({"stored_status": replace(READY, state="down")}, "node", "error"),
        (
            {"stored_status": replace(READY, problems=(Problem("w1 does not hear w2", "Open it."),))},
            "data-path",
            "error",
        ),
        ({"stored_status": replace(READY, lacks="the kernel has no VXLAN")}, "data-path", "warning"),
    ],
)
def test_one_fault_of_the_node_is_one_finding(change: dict[str, Any], check: str, level: str) -> None:
    assert problems(node=replace(NODE, **change)) == [(check, level)]


def test_held_evictions_are_an_error() -> None:
    facts = Facts(machine=MACHINE, node=NODE, data_path_port=4789, raft_port=7946, layers_port=7947)
    found = set(node_findings(replace(facts, silent_nodes="no heartbeat from 9 nodes"))) - set(node_findings(facts))
    assert [finding[:3] for finding in found] == [("heartbeats", "error", "no heartbeat from 9 nodes")]


def test_a_worker_needs_one_reachable_manager_and_a_manager_needs_all() -> None:
    assert problems(probes=(REACHABLE, UNREACHABLE)) == [("tcp", "warning")]
    assert problems(probes=(UNREACHABLE,)) == [("tcp", "error")]
    assert problems(node=replace(NODE, role="manager"), probes=(REACHABLE, UNREACHABLE)) == [("tcp", "error")]


def test_a_slow_dns_server_and_a_small_path_mtu_are_warnings() -> None:
    assert problems(probes=(replace(REACHABLE, lookup_seconds=5.0),)) == [("names", "warning")]
    assert problems(probes=(replace(REACHABLE, full_udp=Reply.TOO_LONG),)) == [("mtu", "warning")]


@pytest.mark.parametrize(
    ("node", "probes", "command"),
    [
        (replace(NODE, stored_status=None), (UNREACHABLE,), "update --manager-addr ADDRESS self`."),
        (NODE, (UNREACHABLE,), "update --advertise-addr ADDRESS self` on it."),
        (NODE, (REACHABLE, UNREACHABLE), "NEW_ADDRESS --manager-addr OTHER_MANAGER self` on it."),
        (replace(NODE, role="manager"), (UNREACHABLE,), "NEW_ADDRESS --manager-addr OTHER_MANAGER self` on it."),
    ],
)
def test_only_a_worker_that_reaches_no_manager_is_told_to_change_its_own_record(
    node: Node, probes: tuple[ManagerProbe, ...], command: str
) -> None:
    facts = Facts(
        machine=MACHINE, node=node, data_path_port=4789, raft_port=7946, layers_port=7947, manager_probes=probes
    )
    (finding,) = (each for each in connectivity_findings(facts) if each.level != "ok")
    assert finding.remedy.endswith(command)
