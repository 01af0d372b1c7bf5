"""`pyswarm doctor` on lab hosts that are broken in one way after the other. `w1` joins half way through the file."""

import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from lib.bare_lab import bare_lab, firewall
from lib.cluster import Cluster

from pyswarm.deploy.lab.lab import records

pytestmark = pytest.mark.long

Found = list[dict[str, Any]]

DOCTOR = "pyswarm doctor --format json"


@pytest.fixture(scope="module")
def two(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with bare_lab("d", tmp_path_factory.mktemp("d")) as lab:
        lab.host("m1").run("pyswarm", "init")
        yield Cluster(lab)


def findings(done: "subprocess.CompletedProcess[str]") -> Found:
    found = records(done.stdout)
    assert found, done.stderr
    assert done.returncode == any(each["Level"] == "error" for each in found)
    assert all(each["Remedy"] for each in found if each["Level"] != "ok")
    return found


def doctor(two: Cluster, *words: str, on: str = "w1") -> Found:
    return findings(two.lab.host(on).run(*DOCTOR.split(), *words, check=False))


def doctor_after(two: Cluster, script: str, *words: str) -> Found:
    """The script's mounts, host name and processes end with the command."""
    apart = ("unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc")
    return findings(two.lab.host("w1").run(*apart, "sh", "-ec", f'{script}\n{DOCTOR} "$@"', "sh", *words, check=False))


def said(found: Found, check: str, level: str) -> str:
    return "\n".join(each["Message"] for each in found if (each["Check"], each["Level"]) == (check, level))


def test_a_sound_machine_reaches_its_manager_to_be_and_stays_as_it_is(two: Cluster) -> None:
    look = ("sh", "-c", "nft list ruleset; ip -o link; find $PYSWARM_ROOT/var/lib $PYSWARM_ROOT/etc")
    before = two.lab.host("w1").run(*look).stdout
    found = doctor(two, "m1")
    assert not [each for each in found if each["Level"] == "error"]
    assert "2377, 2378, 7946" in said(found, "tcp", "ok")
    assert said(found, "udp", "ok").count("can be reached") == 2
    assert said(found, "mtu", "ok") == "packets of 1500 bytes reach m1 (tcp, udp)"
    assert said(found, "clock", "ok")
    assert two.lab.host("w1").run(*look).stdout == before


def test_ports_that_a_firewall_drops_rejects_or_bars_are_told_apart(two: Cluster) -> None:
    rules = (
        "tcp dport 2377 drop; tcp dport 7946 reject with tcp reset; udp dport 4789 drop; "
        "tcp dport 7947 drop; udp dport 4790 reject with icmpx admin-prohibited"
    )
    with firewall(two.lab.host("m1"), rules):
        found = doctor(two, "m1")
    assert said(found, "tcp", "error") == "tcp 2377 of m1: no answer"
    assert "7946 of m1: refused (only managers" in said(found, "tcp", "note")
    assert "udp 4789 of m1: no answer" in said(found, "udp", "warning")
    assert "tcp 7947 of m1" in said(found, "tcp", "warning")
    assert "udp 4790 of m1: barred" in said(found, "udp", "error")


def test_a_network_that_loses_full_packets_is_found(two: Cluster) -> None:
    with firewall(two.lab.host("m1"), "meta length > 1400 drop"):
        assert "1500 bytes are lost (tcp, udp)" in said(doctor(two, "m1"), "mtu", "error")


@pytest.mark.parametrize(("shift", "level", "words"), [(60, "warning", "s ahead of"), (-1e6, "error", "is not valid")])
def test_a_wrong_clock_is_found(two: Cluster, shift: float, level: str, words: str) -> None:
    # Namespaces have no wall clock of their own.
    script = f"import time; t = time.time; time.time = lambda: t() + {shift}; from pyswarm.cli.main import main; main()"
    done = two.lab.host("w1").run(sys.executable, "-c", script, *DOCTOR.split()[1:], "m1", check=False)
    assert words in said(findings(done), "clock", level)


def test_a_machine_without_cgroups_modules_names_or_room_is_told_each(two: Cluster) -> None:
    found = doctor_after(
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
    assert "memory, cpu, pids" in said(found, "cgroups", "error")
    assert "no overlay" in said(found, "kernel", "error")
    assert "no vxlan" in said(found, "kernel", "warning")
    assert "no name server" in said(found, "names", "warning")
    assert '"localhost"' in said(found, "names", "warning")
    assert "nowhere.invalid" in said(found, "names", "error")
    assert "8 MiB are left" in said(found, "disk", "error")
    assert "read-only" in said(found, "disk", "error")
    assert "in memory" in said(found, "disk", "warning")
    assert "labels" in said(found, "settings", "error")


def test_neighbours_their_ports_and_a_firewall_are_named(two: Cluster) -> None:
    # A child process that has Docker's name and ports, and never answers.
    neighbour = (
        "import os, signal, socket; open('/proc/self/comm', 'w').write('dockerd'); "
        "t = socket.create_server(('', 2378)); u = socket.socket(type=2); u.bind(('', 4789)); "
        "os.fork() or signal.pause()"
    )
    with firewall(two.lab.host("w1"), "", policy="drop", hook="forward"):
        found = doctor_after(two, f'{sys.executable} -c "{neighbour}"', "localhost")
    assert "Docker runs" in said(found, "neighbours", "note")
    assert "tcp 2378" in said(found, "ports", "warning")
    assert "udp 4789" in said(found, "ports", "warning")
    assert "table inet wall drops forwarded" in said(found, "firewall", "warning")
    assert "this machine itself" in said(found, "names", "warning")
    assert "handshake" in said(found, "tcp", "error")


def test_a_node_finds_its_managers_by_itself(two: Cluster) -> None:
    two.pyswarm("join", "--token", two.pyswarm("join-token", "-q", "worker", on="m1").strip(), "m1", on="w1")
    two.until(lambda: [node["Status"] for node in two.nodes()] == ["Ready", "Ready"], "w1 to be ready")
    found = doctor(two)
    assert said(found, "node", "ok") == "a worker"
    assert said(found, "tcp", "ok") == f"tcp 2377, 2378 of {two.lab.host('m1').address} can be reached"
    found = doctor(two, on="m1")
    assert said(found, "node", "ok") == "a manager"
    assert said(found, "ports", "ok")


def test_a_node_that_was_removed_is_told_so(two: Cluster) -> None:
    two.pyswarm("node", "rm", "--force", "w1", on="m1")
    assert "removed" in said(doctor(two), "node", "error")
    two.until(lambda: "was removed from the cluster" in two.pyswarm("info", on="w1"), "`info` to say so, too")
