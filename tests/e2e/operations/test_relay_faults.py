"""Relayed streams on a lab while the leader, the relaying manager, the agent, the node and the quorum are lost."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.labs.cluster import Cluster, daemon_pid

pytestmark = pytest.mark.exhaustive

BROKEN = 125
SERVICE = "relay_box"


@pytest.fixture
def box(cluster: Cluster) -> Iterator[Cluster]:
    """The lab with one task on w1."""
    cluster.pyswarm(
        "service", "create", "-d", "--name", SERVICE, "--constraint", "node.hostname==w1", "--stop-grace-period", "1s",
        "--entrypoint", "/bin/sh", cluster.web_image("1"), "-c", "exec sleep 100000",
    )  # fmt: skip
    cluster.until(lambda: bool(cluster.running(SERVICE)), "the task to run")
    yield cluster
    cluster.recover()
    cluster.pyswarm("service", "rm", SERVICE)


def follower_of(cluster: Cluster) -> str:
    leader = cluster.leader()
    return next(name for name in cluster.managers() if name != leader)


@contextmanager
def session(cluster: Cluster, *, on: str) -> Iterator[subprocess.Popen[str]]:
    """Run `service exec -i cat` on a manager, and yield it once it echoes."""
    host, pipe = cluster.lab.host(on), subprocess.PIPE
    words = host.command(["pyswarm", "service", "exec", "-i", SERVICE, "cat"])
    with subprocess.Popen(words, env=host.environment(), stdin=pipe, stdout=pipe, stderr=pipe, text=True) as client:
        try:
            assert echoes(client)
            yield client
        finally:
            client.kill()


def echoes(client: subprocess.Popen[str]) -> bool:
    assert client.stdin is not None
    assert client.stdout is not None
    print("ping", file=client.stdin, flush=True)
    return client.stdout.readline() == "ping\n"


def failure_of(client: subprocess.Popen[str]) -> str:
    """Return the error output of a client whose stream must break, with its input still open."""
    assert client.stderr is not None
    assert client.wait(60) == BROKEN
    return client.stderr.read()


def kill_daemon(cluster: Cluster, host: str, daemon: str) -> None:
    machine = cluster.lab.host(host)
    machine.run("kill", "-9", str(daemon_pid(machine, daemon)))


def until_exec_works(cluster: Cluster, *, on: str) -> None:
    cluster.until(lambda: cluster.pyswarm("service", "exec", SERVICE, "echo", "ok", on=on) == "ok\n", "exec to work")


def test_a_stream_survives_the_loss_of_the_leader(box: Cluster) -> None:
    leader, relay = box.leader(), follower_of(box)
    with session(box, on=relay) as client:
        box.lab.kill(leader)
        assert echoes(client)
        until_exec_works(box, on=relay)
        assert client.communicate("last\n", timeout=60)[0] == "last\n"
        assert client.returncode == 0


def test_a_killed_relay_breaks_only_its_own_streams(box: Cluster) -> None:
    relay = follower_of(box)
    with session(box, on=relay) as client, session(box, on=box.leader()) as other:
        kill_daemon(box, relay, "pyswarm-manager")
        assert "Error: " in failure_of(client)
        assert echoes(other)
    until_exec_works(box, on=relay)


def test_a_killed_agent_breaks_the_stream_and_leaves_the_task_running(box: Cluster) -> None:
    relay, tasks = follower_of(box), [task.id for task in box.running(SERVICE)]
    with session(box, on=relay) as client:
        kill_daemon(box, "w1", "pyswarm-worker")
        assert "the stream from node w1 broke" in failure_of(client)
    until_exec_works(box, on=relay)
    assert [task.id for task in box.running(SERVICE)] == tasks


def test_a_node_that_vanishes_ends_its_streams_before_any_keepalive(box: Cluster) -> None:
    relay, task = follower_of(box), box.running(SERVICE)[0]
    with session(box, on=relay) as client:
        box.lab.host("w1").partition()
        began = time.monotonic()
        assert "the stream from node w1 broke: the node is down" in failure_of(client)
        assert time.monotonic() - began < 30
    assert "node w1 is down" in box.refused("service", "exec", task.id, "true", on=relay)


def test_without_a_quorum_open_streams_go_on_and_new_ones_name_the_local_command(box: Cluster) -> None:
    relay, task = follower_of(box), box.running(SERVICE)[0]
    others = [name for name in box.managers() if name != relay]
    with session(box, on=relay) as client:
        for name in others:
            box.lab.kill(name)
        assert "`pyswarm container exec` on the task's node" in box.refused(
            "service", "exec", SERVICE, "true", on=relay
        )
        assert echoes(client)
        assert box.pyswarm("container", "exec", task.id, "echo", "ok", on="w1") == "ok\n"
