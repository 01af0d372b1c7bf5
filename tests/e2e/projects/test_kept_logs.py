"""Logs outlive their tasks, their stack and their node."""

import json

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer, project_lab

from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]


def test_a_line_is_found_after_20_deploys_and_a_down(developer: Developer) -> None:
    for number in range(1, 22):
        script = f"echo starting; echo version {number} failed to connect; echo retrying; exec sleep 3600"
        web = {"image": BUSYBOX, "command": ["sh", "-c", script], "stop_grace_period": "0s"}
        web["deploy"] = {"update_config": {"monitor": "200ms"}}
        quiet = web | {"command": ["sh", "-c", "echo never stored; exec sleep 3600"], "logging": {"driver": "none"}}
        developer.write({"compose.yaml": json.dumps({"services": {"web": web, "quiet": quiet}})})
        developer.ok("up")
    developer.ok("down")

    search = ("stack", "logs", "--since", "3d", developer.name)
    hit = ("--grep", "version 1 failed")
    assert developer.ok(*search, "--raw", *hit) == "version 1 failed to connect\n"
    assert developer.ok(*search, "--raw", "--release", "7") == "starting\nversion 7 failed to connect\nretrying\n"
    assert len(developer.ok(*search).splitlines()) == 21 * 3
    assert developer.ok("service", "logs", "--raw", "--tail", "1", f"{developer.name}_web") == "retrying\n"
    assert developer.ok("compose", "logs", *hit, "-C", "1").splitlines() == [
        "web-1  - starting",
        "web-1  | version 1 failed to connect",
        "web-1  - retrying",
    ]
    without_files = ("compose", "-p", developer.name, "logs", *hit)
    assert developer.ok(*without_files, "web") == "web-1  | version 1 failed to connect\n"
    assert "no such service" in developer.fails(*without_files, "wbe")


def test_the_crash_is_found_after_its_task_has_left_the_history(cluster: Cluster) -> None:
    script = "[ -e /data/ran ] && echo cannot start || echo the real crash; touch /data/ran; exit 1"
    options = ("--mount=src=crash,dst=/data", "--restart-delay=10ms", "--restart-max-attempts=7")
    cluster.pyswarm("service", "create", "-d", "--name=crash", *options, BUSYBOX, "sh", "-c", script)
    try:
        expected = ["the real crash", *["cannot start"] * 7]
        read = ("service", "logs", "--raw", "crash")
        cluster.until(lambda: cluster.pyswarm(*read).splitlines() == expected, "all attempts", timeout_seconds=300)
        assert len(cluster.pyswarm("service", "ps", "-q", "crash").split()) < len(expected)
    finally:
        cluster.pyswarm("service", "rm", "crash")


def test_logs_go_to_a_manager_when_their_node_leaves_and_when_that_manager_is_demoted() -> None:
    with project_lab(workers=2) as cluster:

        def archive_of(name: str) -> list[str]:
            directory = NodePaths(cluster.lab.host(name).state).log_archive
            return cluster.lab.host(name).run("ls", str(directory), check=False).stdout.split()

        def logs(on: str) -> tuple[str, str]:
            result = cluster.lab.host(on).run("pyswarm", "service", "logs", "--no-task-ids", "once")
            return result.stdout, result.stderr

        job = ("--name=once", "--mode=replicated-job", "--constraint=node.hostname==w2")
        cluster.pyswarm("service", "create", *job, BUSYBOX, "echo", "from w2")
        expected = "once.1@w2    | from w2\n", ""
        assert logs("m1") == expected

        cluster.lab.host("w2").run("pyswarm", "leave")
        assert logs("m1") == expected
        cluster.pyswarm("node", "rm", "w2")
        assert logs("m1") == expected
        assert [len(archive_of(name)) for name in ("m1", "w1", "w2")] == [1, 0, 0]

        cluster.pyswarm("node", "promote", "w1", on="m1")
        cluster.pyswarm("node", "demote", "m1", on="w1")
        cluster.until(lambda: not archive_of("m1"), "the former manager to pass the log on")
        assert logs("w1") == expected
