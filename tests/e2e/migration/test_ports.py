"""A cluster runs beside programs that hold the default ports, and returns to those ports under running containers.

The tests share one lab, and each continues where the previous one ended.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.labs.bare_lab import bare_lab, firewall
from lib.labs.cluster import Cluster

from pyswarm.deploy.lab.lab import records
from pyswarm.deploy.lab.machine import LabHost

pytestmark = pytest.mark.exhaustive

OTHER_PORTS = ("--advertise-addr", ":3377", "--raft-port", "8946")
DEFAULT_PORTS = ("--advertise-addr", ":2377", "--raft-port", "7946")
CLOSE = ("node", "update", "--close-former-ports", "self")
LISTEN = """
import signal, socket, os
listeners = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in (2377, 7946)]
print(os.getpid(), flush=True)
signal.pause()
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Cluster]:
    with bare_lab(managers=1, workers=2) as lab:
        yield Cluster(lab)


@contextmanager
def default_ports_held(host: LabHost) -> Iterator[None]:
    """Listen as a manager of Docker's swarm does."""
    with host.popen(sys.executable, "-c", LISTEN) as process:
        assert process.stdout is not None
        pid = process.stdout.readline().strip()
        try:
            yield
        finally:
            host.run("sh", "-c", f"kill {pid}")


def update(site: Cluster, name: str, *flags: str) -> None:
    site.pyswarm("node", "update", *flags, "self", on=name, timeout_seconds=180)


def listening(site: Cluster, name: str) -> set[int]:
    lines = site.lab.host(name).run("ss", "-Hltn").stdout.splitlines()
    return {int(line.split()[3].rpartition(":")[2]) for line in lines if "[::1]:" not in line} - {7947}


def until_ready(site: Cluster, *names: str) -> None:
    site.until(lambda: {n["Hostname"] for n in site.nodes() if n["Status"] == "Ready"} == set(names), f"{names} ready")


def raft_ports(site: Cluster, on: str) -> dict[str, int]:
    members = json.loads(site.pyswarm("raft", "status", "--format", "json", on=on))["Members"]
    return {m["Hostname"]: int(m["RaftAddr"].rpartition(":")[2]) for m in members if m["Role"] != "Unreachable"}


def doctor(site: Cluster, name: str) -> str:
    output = site.lab.host(name).run("pyswarm", "doctor", "--format", "json", check=False).stdout
    return "\n".join(" ".join(row.values()) for row in records(output) if row["Check"] in ("ports", "tcp"))


def test_a_cluster_forms_on_other_ports(site: Cluster):
    m1 = site.lab.host("m1")
    with default_ports_held(m1):
        refusal = site.refused("init", "--advertise-addr", m1.address, on="m1")
        assert "tcp 2377, 7946" in refusal
        assert "--listen-addr 0.0.0.0:3377 --raft-port 8946" in refusal
        assert "--listen-addr 0.0.0.0:3377 --raft-port 8946" in doctor(site, "m1")

        flags = ("--listen-addr", "0.0.0.0:3377", "--raft-port", "8946", "--data-path-port", "5789")
        output = site.pyswarm("init", "--advertise-addr", m1.address, *flags, on="m1")
        join = next(line for line in output.splitlines() if "join --token" in line).split()[1:]
        assert " ".join(join) in site.pyswarm("join-token", "worker", on="m1")
        site.pyswarm(*join, *OTHER_PORTS, on="w1")
        site.pyswarm(*join, on="w2")
        site.deploy_web(3)
        assert site.info("m1")["ManagerPorts"] == [3377, 3378, 8946]
        assert "used by pyswarm itself" in site.refused("proxy", "update", "--http-port", "8946", on="m1")

        assert "Nothing was changed" in site.refused("node", "update", *DEFAULT_PORTS, "self", on="m1")
        assert "publishes tcp 8080" in site.refused("node", "update", "--raft-port", "8080", "self", on="m1")
    assert listening(site, "m1") == {3377, 3378, 8946}


def test_the_only_manager_returns_to_the_default_ports_while_a_worker_is_off(site: Cluster):
    site.lab.kill("w2")
    site.until(lambda: {replica.host for replica in site.running()} == {"m1", "w1"}, "w2's task to be replaced")
    site.until(lambda: len(site.running()) == 3, "three replicas")
    containers = [site.containers(host) for host in site.up()]

    # The command is killed as soon as pyswarmd has begun.
    m1 = site.lab.host("m1")
    command = ("sh", "-c", 'echo $$; exec pyswarm node update "$@" self', "sh", *DEFAULT_PORTS)
    with m1.popen(*command) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        pid = process.stdout.readline().strip()
        assert "restarting" in process.stderr.readline()
        m1.run("sh", "-c", f"kill -9 {pid}")
    update(site, "m1", *DEFAULT_PORTS)
    assert listening(site, "m1") == {2377, 2378, 7946, 3377, 3378}
    until_ready(site, "m1", "w1")
    assert "former ports: w2" in site.refused(*CLOSE, on="m1")

    site.lab.boot("w2")
    until_ready(site, "m1", "w1", "w2")
    site.pyswarm(*CLOSE, on="m1")
    assert listening(site, "m1") == {2377, 2378, 7946}
    until_ready(site, "m1", "w1", "w2")
    assert [site.containers(site.lab.host(name)) for name in ("m1", "w1")] == containers
    assert "ManagerPorts" not in site.info("m1")


def test_a_promoted_worker_uses_its_own_ports_and_can_be_given_free_ones(site: Cluster):
    site.pyswarm("node", "promote", "w1", on="m1")
    with default_ports_held(site.lab.host("w2")):
        assert "node update --advertise-addr :3377 --raft-port 8946 self" in doctor(site, "w2")
        site.pyswarm("node", "promote", "w2", on="m1")
        update(site, "w2", *OTHER_PORTS)
    site.until(lambda: raft_ports(site, "m1") == {"m1": 7946, "w1": 8946, "w2": 8946}, "three managers")
    assert "tcp 3377, 3378, 8946 of" in doctor(site, "m1")


def test_several_managers_return_to_the_default_ports_and_a_blocked_port_is_left_again(site: Cluster):
    containers = [site.containers(host) for host in site.up()]
    with firewall(site.lab.host("w1"), "tcp dport 7946 drop"):
        refusal = site.refused("node", "update", *DEFAULT_PORTS, "self", on="w1", timeout_seconds=300)
        assert "It uses its previous ports again" in refusal
        site.until(lambda: raft_ports(site, "m1") == {"m1": 7946, "w1": 8946, "w2": 8946}, "w1 to be back")
    for name in ("w1", "w2"):
        update(site, name, *DEFAULT_PORTS)
    for name in ("w1", "w2"):
        until_ready(site, "m1", "w1", "w2")
        site.pyswarm(*CLOSE, on=name)
    for name in site.lab.hosts:
        assert listening(site, name) == {2377, 2378, 7946}
    site.until(lambda: set(raft_ports(site, "m1").values()) == {7946}, "the leader to know the ports")
    assert [site.containers(host) for host in site.up()] == containers


def test_recovery_keeps_the_ports_and_a_restore_takes_them(site: Cluster):
    m1 = site.lab.host("m1")
    update(site, "m1", *OTHER_PORTS)
    key, backup = str(m1.state / "backup.key"), str(m1.state / "backup")
    site.pyswarm("backup", "--key-file", key, backup, on="m1")
    site.lab.kill("w1")
    site.lab.kill("w2")
    assert "ports cannot be changed" in site.refused("init", "--force-new-cluster", *DEFAULT_PORTS, on="m1")
    site.until(lambda: "only manager" in site.pyswarm("init", "--force-new-cluster", on="m1"), "the recovery")
    assert raft_ports(site, "m1") == {"m1": 8946}

    site.pyswarm("leave", "--force", on="m1")
    flags = ("--advertise-addr", f"{m1.address}:4377", "--raft-port", "9946")
    site.pyswarm("restore", "--key-file", key, *flags, backup, on="m1")
    assert raft_ports(site, "m1") == {"m1": 9946}
    assert f"{m1.address}:4377" in site.pyswarm("join-token", "worker", on="m1")
