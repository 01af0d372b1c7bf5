"""Root rotation on a lab, with Debian's cfssl and Docker's CLI. The tests share one lab."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import make_ca
from lib.pki.rotation_lab import DOWN_MESSAGE, assert_only_root, count_in_logs, without_disruption

from pyswarm.common.pki.join_token import root_digest
from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive

ROTATION_SECONDS = 90.0


@pytest.fixture
def cfssl(cluster: Cluster, tmp_path: Path) -> Iterator[Cfssl]:
    with Cfssl(tmp_path / "cfssl", address=GATEWAY, enter=cluster.lab.host("m1").switch.command()) as server:
        yield server


def ca(cluster: Cluster, *flags: str, on: str = "m1") -> str:
    output = cluster.pyswarm("ca", *flags, on=on, timeout_seconds=ROTATION_SECONDS)
    print(f"{on}$ pyswarm ca {' '.join(flags)}\n{output}")
    return output


def docker(cluster: Cluster, *words: str) -> str:
    host = cluster.lab.host("m2")
    own = ("--host", f"unix://{NodePaths(host.state).docker_socket}", "--config", str(cluster.lab.directory / "docker"))
    return host.run("docker", *own, *words, timeout_seconds=ROTATION_SECONDS).stdout


def kill_daemon(cluster: Cluster, host_name: str, daemon: str) -> None:
    host = cluster.lab.host(host_name)
    host.run("kill", "-KILL", str(daemon_pid(host, daemon)))


@contextmanager
def held_by(cluster: Cluster, worker: str) -> Iterator[None]:
    """Keep a rotation in its phase by cutting one worker off, for less than it takes to be marked down."""
    cluster.lab.host(worker).partition()
    try:
        yield
    finally:
        cluster.lab.host(worker).heal()


def phase(cluster: Cluster, on: str = "m1") -> int:
    """Return the phase that `pyswarm info` shows, or 0."""
    lines = [line for line in cluster.info(on=on)["Warnings"] if "root CA is being rotated" in line]
    return int(lines[0].partition("phase ")[2][0]) if lines else 0


def rotate_with_kills(cluster: Cluster, *flags: str) -> None:
    """Rotate, and in each phase send SIGKILL to the leader and to an agent."""
    completed = [count_in_logs(cluster, f"completed phase {number} ") for number in (1, 2)]
    for number in (1, 2, 3):
        if number > 1:
            cluster.until(
                lambda n=number - 1: count_in_logs(cluster, f"completed phase {n} ") > completed[n - 1],
                f"phase {number}",
                ROTATION_SECONDS,
            )
        with held_by(cluster, "w1"):
            if number == 1:
                ca(cluster, "--rotate", "--detach", *flags)
            leader = cluster.leader()
            assert phase(cluster, on=leader) == number
            kill_daemon(cluster, leader, "pyswarm-manager")
            kill_daemon(cluster, "w2", "pyswarm-worker")
    survivor = next(name for name in ("m1", "m2") if name != leader)
    cluster.until(lambda: bool(ca(cluster, "--watch", on=survivor)), "the rotation to end", ROTATION_SECONDS)
    cluster.recover()


def rejoin(cluster: Cluster, name: str) -> None:
    node_id = next(node["ID"] for node in cluster.nodes() if node["Hostname"] == name)
    cluster.pyswarm("node", "rm", "--force", node_id)
    cluster.pyswarm("leave", "--force", on=name)
    token = cluster.pyswarm("join-token", "-q", "worker").strip()
    cluster.pyswarm("join", "--token", token, f"{cluster.lab.host('m1').address}:2377", on=name)


def test_to_cfssl_and_back_with_the_leader_killed_in_each_phase(web: Cluster, cfssl: Cfssl, tmp_path: Path) -> None:
    old_certificates = shutil.copytree(web.certificates("w1"), tmp_path / "old")
    with without_disruption(web):
        rotate_with_kills(web, *cfssl.flags)
        assert_only_root(web, cfssl.ca.certificate_pem)
        assert cfssl.signed() >= 5 + 3  # agents and managers
        cfssl.stop()  # leaving an external CA must not need it
        rotate_with_kills(web)
        assert ca(web) != cfssl.ca.certificate_pem
        assert_only_root(web, ca(web))
    # A worker's valid certificate is refused by its role; that of a retired root does not get as far.
    assert "PermissionDenied" in web.list_nodes_with(web.certificates("w1"), on="w1", to="m1")[1]
    status, output = web.list_nodes_with(old_certificates, on="w1", to="m1")
    assert status != 0
    assert "certificate" in output


def test_dockers_cli_rotates_to_a_generated_an_external_and_a_supplied_ca(web: Cluster, tmp_path: Path) -> None:
    external, supplied = make_ca("External CA"), make_ca("Supplied CA")
    certificate_file, key_file = map(str, supplied.write(tmp_path))
    enter = web.lab.host("m1").switch.command()
    with (
        without_disruption(web),
        Cfssl(tmp_path / "cfssl", ca=external, tls_ca=external, address=GATEWAY, enter=enter) as server,
    ):
        old_root = ca(web)
        output = docker(web, "swarm", "ca", "--rotate")
        assert ca(web) != old_root
        assert output.endswith(ca(web))
        assert_only_root(web, ca(web))
        flags = "--ca-cert", str(server.ca_file), "--external-ca", f"protocol=cfssl,url={server.url}"
        docker(web, "swarm", "ca", "--rotate", "--quiet", *flags)
        assert_only_root(web, external.certificate_pem)
        docker(web, "swarm", "update", "--task-history-limit", "5")
        assert phase(web) == 0
        assert server.url in docker(web, "info")
        docker(web, "swarm", "ca", "--rotate", "--ca-cert", certificate_file, "--ca-key", key_file)
        assert_only_root(web, supplied.certificate_pem)


def test_a_wrong_ca_and_an_aborted_rotation_change_nothing(cluster: Cluster, cfssl: Cfssl, tmp_path: Path) -> None:
    before = ca(cluster), cluster.pyswarm("join-token", "-q", "worker")
    other_certificate, other_key = map(str, make_ca().write(tmp_path))
    for flags, cause in (
        (("--ca-cert", str(cfssl.ca_file), "--ca-key", other_key), "does not match"),
        (("--ca-cert", other_certificate, "--external-ca", cfssl.flag_value), "issued no certificate"),
        (("--cert-expiry", "1s"), "too short"),
    ):
        assert cause in cluster.refused("ca", "--rotate", *flags, on="m2")
    with held_by(cluster, "w1"):
        ca(cluster, "--rotate", "--detach")
        assert "already in progress" in cluster.refused("ca", "--rotate", on="m2")
        assert "aborted" in ca(cluster, "--abort")
    assert (ca(cluster), cluster.pyswarm("join-token", "-q", "worker")) == before

    # The external CA fails for good once nodes depend on it.
    with held_by(cluster, "w1"):
        ca(cluster, "--rotate", "--detach", *cfssl.flags)
        cfssl.stop()
    cluster.until(lambda: phase(cluster) == 2, "the reissue phase")
    assert "--abort --force" in cluster.refused("ca", "--abort", on="m1")
    ca(cluster, "--abort", "--force")
    assert_only_root(cluster, before[0])


def test_nodes_join_change_roles_and_are_skipped_during_a_rotation(cluster: Cluster) -> None:
    down_messages = count_in_logs(cluster, DOWN_MESSAGE)
    cluster.lab.kill("w2")
    ca(cluster, "--rotate", "--detach")
    rejoin(cluster, "w1")
    cluster.pyswarm("node", "promote", "w1")
    cluster.until(lambda: "w1" in cluster.managers(), "w1 to be a manager")
    cluster.until(lambda: count_in_logs(cluster, DOWN_MESSAGE) > down_messages, "w2 to be down", ROTATION_SECONDS)
    cluster.pyswarm("node", "demote", "m3")
    assert "These workers were skipped: w2." in ca(cluster, "--force")
    assert_only_root(cluster, ca(cluster))
    cluster.lab.boot("w2")
    cluster.until(lambda: bool(cluster.info(on="w2")), "w2 to boot")
    rejoin(cluster, "w2")
    cluster.pyswarm("node", "promote", "m3")
    cluster.pyswarm("node", "demote", "w1")
    cluster.until(lambda: sorted(cluster.managers()) == ["m1", "m2", "m3"], "the original managers")


def test_a_locked_manager_holds_the_rotation_until_it_is_unlocked(cluster: Cluster) -> None:
    cluster.pyswarm("update", "--autolock", on="m1")
    key = cluster.pyswarm("unlock-key", "-q", on="m1")
    cluster.until(
        lambda: "rewrapped this manager's keys" in cluster.log("m3", "pyswarm-manager"), "m3 to lock its keys"
    )
    cluster.lab.kill("m3")
    cluster.lab.boot("m3")
    cluster.until(lambda: cluster.info(on="m3")["LocalNodeState"] == "locked", "m3 to be locked")
    cluster.until(lambda: bool(cluster.nodes(on="m1")), "a leader")
    with cluster.lab.host("m1").popen("timeout", str(ROTATION_SECONDS), "pyswarm", "ca", "--rotate") as rotating:
        assert rotating.stdout is not None
        assert any("m3: its manager" in line for line in rotating.stdout)
        assert "waits for" in cluster.refused("ca", "--force", on="m1")
        assert phase(cluster) == 1
        cluster.lab.host("m3").run("pyswarm", "unlock", input=key)
        assert "Root rotation complete" in rotating.stdout.read()
    assert_only_root(cluster, ca(cluster, on="m3"))
    cluster.pyswarm("update", "--autolock=false", on="m1")


def test_remote_clients_follow_their_own_rotation_and_others_learn_the_digest(cluster: Cluster, tmp_path: Path) -> None:
    laptop = cluster.lab.host("w2")

    def as_user(name: str, *words: str, check: bool = True) -> str:
        config = f"PYSWARM_CONFIG={tmp_path / name}"
        done = laptop.run("env", config, "pyswarm", *words, check=check, timeout_seconds=ROTATION_SECONDS)
        print(f"{name}$ pyswarm {' '.join(words)}\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    for name in ("alice", "bob"):
        created = cluster.pyswarm("user", "create", name, "--role", "admin", on="m1")
        invitation = next(word for word in created.split() if word.startswith("SWMINV-"))
        as_user(name, "context", "create", "prod", "--invitation", invitation, cluster.lab.host("m1").address)
    output = as_user("alice", "--context", "prod", "ca", "--rotate")
    digest = root_digest(ca(cluster))
    assert "alice, bob" in output
    assert f"--root-digest {digest}" in output
    as_user("alice", "--context", "prod", "node", "ls")
    assert "--root-digest" in as_user("bob", "--context", "prod", "node", "ls", check=False)
    as_user("bob", "context", "update", "prod", "--root-digest", digest)
    as_user("bob", "--context", "prod", "node", "ls")
    assert "Root rotation complete" in cluster.pyswarm(
        "--host", cluster.lab.host("m2").address, "ca", "--rotate", on="m1", timeout_seconds=ROTATION_SECONDS
    )
