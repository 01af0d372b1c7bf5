"""`pyswarm doctor` on lab hosts that are broken in one way after the other. `w1` joins half way through the file."""

import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from lib.labs.bare_lab import bare_lab, firewall
from lib.labs.cluster import Cluster

from pyswarm.deploy.lab.lab import records
from pyswarm.worker.network.node.kernel_probe import missing_support

pytestmark = pytest.mark.journey("doctor")

Found = list[dict[str, Any]]

DOCTOR = "pyswarm doctor --format json"

NOTE_WITHOUT_WIREGUARD = [
    "Note: containers' traffic to and from m1 cannot be encrypted: on w1, its kernel has no WireGuard.",
    "  On w1, run `modprobe wireguard && systemctl restart pyswarmd`, or boot a kernel with WireGuard.",
]


@pytest.fixture(scope="module")
def two() -> Iterator[Cluster]:
    with bare_lab() as lab:
        lab.host("m1").run("pyswarm", "init")
        yield Cluster(lab)


def findings(done: "subprocess.CompletedProcess[str]") -> Found:
    report = records(done.stdout)
    assert report, done.stderr
    assert done.returncode == any(each["Level"] == "error" for each in report)
    assert all(each["Remedy"] for each in report if each["Level"] != "ok")
    return report


def doctor(two: Cluster, *words: str, on: str = "w1") -> Found:
    return findings(two.lab.host(on).run(*DOCTOR.split(), *words, check=False))


def doctor_after(two: Cluster, script: str, *words: str) -> Found:
    """The script's mounts, host name and processes end with the command."""
    apart = ("unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc")
    return findings(two.lab.host("w1").run(*apart, "sh", "-ec", f'{script}\n{DOCTOR} "$@"', "sh", *words, check=False))


def messages_of(found: Found, check: str, level: str) -> str:
    return "\n".join(each["Message"] for each in found if (each["Check"], each["Level"]) == (check, level))


def test_a_healthy_machine_reaches_its_future_manager_and_is_not_modified(two: Cluster) -> None:
    # pyswarmd may still be compiling its copy of the code.
    look = ("sh", "-c", "nft list ruleset; ip -o link; cd $PYSWARM_ROOT; find var/lib etc -name code -prune -o -print")
    before = two.lab.host("w1").run(*look).stdout
    report = doctor(two, "m1")
    assert not [each for each in report if each["Level"] == "error"]
    assert "2377, 2378, 7946" in messages_of(report, "tcp", "ok")
    assert messages_of(report, "udp", "ok").count("can be reached") == 2
    assert messages_of(report, "mtu", "ok") == "packets of 1500 bytes reach m1 (tcp, udp)"
    assert messages_of(report, "clock", "ok")
    assert two.lab.host("w1").run(*look).stdout == before


def test_dropped_rejected_and_prohibited_ports_are_distinguished(two: Cluster) -> None:
    rules = (
        "tcp dport 2377 drop; tcp dport 7946 reject with tcp reset; udp dport 4789 drop; "
        "tcp dport 7947 drop; udp dport 4790 reject with icmpx admin-prohibited"
    )
    with firewall(two.lab.host("m1"), rules):
        report = doctor(two, "m1")
    assert messages_of(report, "tcp", "error") == "tcp 2377 of m1: no answer"
    assert "7946 of m1: refused (only managers" in messages_of(report, "tcp", "note")
    assert "udp 4789 of m1: no answer" in messages_of(report, "udp", "warning")
    assert "tcp 7947 of m1" in messages_of(report, "tcp", "warning")
    assert "udp 4790 of m1: blocked" in messages_of(report, "udp", "error")


def test_detects_a_network_that_loses_full_size_packets(two: Cluster) -> None:
    with firewall(two.lab.host("m1"), "meta length > 1400 drop"):
        assert "1500 bytes are lost (tcp, udp)" in messages_of(doctor(two, "m1"), "mtu", "error")


@pytest.mark.parametrize(("shift", "level", "words"), [(60, "warning", "s ahead of"), (-1e6, "error", "not yet valid")])
def test_detects_a_wrong_clock(two: Cluster, shift: float, level: str, words: str) -> None:
    # Namespaces have no wall clock of their own.
    script = f"import time; t = time.time; time.time = lambda: t() + {shift}; from pyswarm.cli.main import main; main()"
    done = two.lab.host("w1").run(sys.executable, "-c", script, *DOCTOR.split()[1:], "m1", check=False)
    assert words in messages_of(findings(done), "clock", level)


def test_reports_missing_cgroups_modules_dns_and_disk_space(two: Cluster) -> None:
    report = doctor_after(
        two,
        """mount -t tmpfs none /sys/fs/cgroup
        mount --bind /dev/null /etc/resolv.conf
        hostname localhost
        mount -t tmpfs -o size=8m none $PYSWARM_ROOT/var/lib/pyswarm
        mount -t tmpfs -o ro none $PYSWARM_ROOT/var/log/pyswarm
        mount -t tmpfs none $PYSWARM_ROOT/etc/pyswarm
        echo 'labels = 3' > $PYSWARM_ROOT/etc/pyswarm/config.toml
        mount -t tmpfs none /boot
        mount -t tmpfs none /sys/module
        [ ! -d /lib/modules ] || mount -t tmpfs none /lib/modules
        echo '# nothing' > /boot/config-$(uname -r)""",
        "nowhere.invalid",
    )
    assert "memory, cpu, pids" in messages_of(report, "cgroups", "error")
    assert "no overlay" in messages_of(report, "kernel", "error")
    assert "no vxlan" in messages_of(report, "kernel", "warning")
    assert "no name server" in messages_of(report, "names", "warning")
    assert '"localhost"' in messages_of(report, "names", "warning")
    assert "nowhere.invalid" in messages_of(report, "names", "error")
    assert "8 MiB are left" in messages_of(report, "disk", "error")
    assert "read-only" in messages_of(report, "disk", "error")
    assert "on tmpfs" in messages_of(report, "disk", "warning")
    assert "labels" in messages_of(report, "settings", "error")


def test_reports_other_daemons_their_ports_and_a_firewall(two: Cluster) -> None:
    # A child process that has Docker's name and ports, and never answers.
    neighbour = (
        "import os, signal, socket; open('/proc/self/comm', 'w').write('dockerd'); "
        "t = socket.create_server(('', 2378)); u = socket.socket(type=2); u.bind(('', 4789)); "
        "os.fork() or signal.pause()"
    )
    with firewall(two.lab.host("w1"), "iif lo accept", policy="drop"):
        report = doctor_after(two, f'{sys.executable} -c "{neighbour}"', "localhost")
    assert "Docker is running" in messages_of(report, "neighbours", "note")
    assert "tcp 2378" in messages_of(report, "ports", "warning")
    assert "udp 4789" in messages_of(report, "ports", "warning")
    assert "filtered by table inet wall" in messages_of(report, "firewall", "note")
    assert "loopback address" in messages_of(report, "names", "warning")
    assert "handshake" in messages_of(report, "tcp", "error")


def test_join_succeeds_and_names_the_ports_that_are_blocked_in_each_direction(two: Cluster) -> None:
    m1, w1 = two.lab.host("m1"), two.lab.host("w1")
    join = ("pyswarm", "join", "--if-needed", "--token", two.pyswarm("join-token", "-q", "worker", on="m1").strip())
    with firewall(m1, "tcp dport 7947 drop"), firewall(w1, "udp dport 4789 drop"):
        warnings = " ".join(w1.run(*join, "m1").stderr.split())
    assert f"firewall of w1, allow: inbound UDP 4789 from {m1.address}/32" in warnings
    assert f"firewall of m1, allow: inbound TCP 7947 from {w1.address}/32" in warnings
    assert warnings.count("inbound") == 2

    remarks = w1.run(*join, "m1").stderr.splitlines()
    assert remarks == ([] if missing_support().can_encrypt else NOTE_WITHOUT_WIREGUARD)


def test_a_node_finds_its_managers_by_itself(two: Cluster) -> None:
    two.until(lambda: [node["Status"] for node in two.nodes()] == ["Ready", "Ready"], "w1 to be ready")
    report = doctor(two)
    assert messages_of(report, "node", "ok") == "a worker"
    assert "open to and from m1" in messages_of(report, "paths", "ok")
    assert messages_of(report, "tcp", "ok") == f"tcp 2377, 2378 of {two.lab.host('m1').address} can be reached"
    report = doctor(two, on="m1")
    assert messages_of(report, "node", "ok") == "a manager"
    assert "m1 is a single point of failure (the quorum is lost" in messages_of(report, "redundancy", "note")
    assert messages_of(report, "ports", "ok")


def test_a_node_that_forwards_nothing_reports_it_to_the_managers(two: Cluster) -> None:
    with firewall(two.lab.host("w1"), "", policy="drop", hook="forward"):
        two.until(lambda: "a firewall on this node" in two.pyswarm("node", "inspect", "w1", on="m1"), "the condition")
        assert "node w1: NetworkUnavailable" in messages_of(doctor(two, on="m1"), "conditions", "error")


def test_a_removed_node_reports_its_removal(two: Cluster) -> None:
    two.pyswarm("node", "rm", "--force", "w1", on="m1")
    assert "removed" in messages_of(doctor(two), "node", "error")
    two.until(
        lambda: "was removed from the cluster" in two.pyswarm("info", on="w1"), "`info` to report the removal too"
    )
