"""The group of the Docker API's socket can use `pyswarm` without sudo, and other users cannot."""

import grp
import json
import os
import shlex
from collections.abc import Iterator

import pytest
from lib.labs.cluster import daemon_pid
from lib.labs.startup import new_lab
from lib.runtime.own_node import IMAGE, busybox_image

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import CommandFailed, LabHost
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.long

GROUP = "daemon"
"""Stands in for `docker`, because every machine has it."""
NOBODY = 65534
AS_NOBODY = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}")
WORKER_SOCKETS = {"docker.sock", "pyswarmd.sock", "runtime.sock", "worker.sock"}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A manager and a worker, whose cluster a member of the group has formed."""
    if os.geteuid() != 0:
        pytest.skip("needs root: makes namespaces and switches to another user")
    with new_lab(managers=1, workers=1) as lab:
        lab.directory.parent.chmod(0o755)  # for the other user
        lab.switch.start()
        manager, worker = boot(lab, "m1"), boot(lab, "w1")
        as_user(manager, f"init --if-needed --advertise-addr {manager.address}")
        as_user(worker, join_command(manager))
        yield lab


def boot(lab: Lab, name: str) -> LabHost:
    lab.host(name).extra_config = f'\n[docker-api]\ngroup = "{GROUP}"\n'
    host = lab.boot(name)
    NodePaths(host.state).state.chmod(0o700)  # as on a real node
    NodePaths(host.state).config_file.chmod(0o600)
    (host.state / "home").mkdir()
    os.chown(host.state / "home", NOBODY, NOBODY)
    if host.run(*AS_NOBODY, "--clear-groups", "pyswarm", "--version", check=False).returncode:
        pytest.fail("this test needs a clone and a Python that other users can read")
    lab.wait_until(lambda: "docker.sock" in open_sockets(host), "the Docker API", timeout_seconds=60)
    return host


def as_user(host: LabHost, line: str, *, is_member: bool = True) -> str:
    groups = f"--groups={grp.getgrnam(GROUP).gr_gid}" if is_member else "--clear-groups"
    home = host.state / "home"
    environment = ("env", f"--chdir={home}", f"HOME={home}", f"PYSWARM_CONFIG={home}/.config")
    return host.run(*AS_NOBODY, groups, *environment, "pyswarm", *shlex.split(line)).stdout


def join_command(manager: LabHost) -> str:
    return f"join --if-needed --token {as_user(manager, 'join-token -q worker')} {manager.address}"


def open_sockets(host: LabHost) -> set[str]:
    """Return the sockets that someone other than root may open."""
    find = ("find", str(NodePaths(host.state).run), "-ignore_readdir_race", "-type", "s", "-perm", "/022")
    return set(host.run(*find, "-printf", "%P\n").stdout.split())


def test_a_member_builds_and_deploys_a_project(lab: Lab) -> None:
    host = lab.host("m1")
    home = host.state / "home"
    images.write_layout(busybox_image(), home / "image.tar", base := f"localhost:1/{IMAGE}")
    (home / "Dockerfile").write_text(f"FROM {base}\nRUN echo built > /note\n")
    service = {
        "build": ".",
        "command": "sleep 600",
        "stop_signal": "SIGKILL",
        "healthcheck": {"test": "true", "interval": "1s"},
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": ["node.role == manager"]}},
    }
    (home / "compose.yaml").write_text(json.dumps({"services": {"web": service}, "volumes": {"data": {}}}))

    as_user(host, "image load -i image.tar")
    assert as_user(host, f"run --rm {base} echo hello") == "hello\n"
    as_user(host, f"image push --cluster {base}")
    as_user(host, "up -d")
    assert as_user(host, "compose exec -T web cat /note") == "built\n"
    with pytest.raises(CommandFailed, match="no such container"):
        as_user(host, "logs missing")

    as_user(host, "service scale home_web=0")
    as_user(host, "container prune -f")
    as_user(host, "volume create unused")
    as_user(host, "volume prune -af")
    as_user(host, "image prune -f")
    assert as_user(host, "volume ls -q").split() == ["home_data"]
    assert as_user(host, f"volume rm {as_user(host, 'volume create other')}") == "other\n"


def test_a_member_gets_the_same_answers_as_root_on_a_worker(lab: Lab) -> None:
    as_user(lab.host("m1"), "network create --attachable shared")
    host = lab.host("w1")
    for line in ("network ls", "network inspect shared", "info --format '{{json .Settings}} {{json .Warnings}}'"):
        assert as_user(host, line) == host.run("pyswarm", *shlex.split(line)).stdout
    with pytest.raises(CommandFailed, match="This node is a worker"):
        as_user(host, "service ls")
    assert "already a worker" in as_user(host, join_command(lab.host("m1")))


@pytest.mark.parametrize("line", ["leave --drain", "login -u me -p hunter2 localhost:1", "--host m1 node ls"])
def test_a_member_is_advised_to_use_sudo_for_keys_and_logins(lab: Lab, line: str) -> None:
    with pytest.raises(CommandFailed, match=r"`sudo \S*pyswarm \.\.\.`"):
        as_user(lab.host("w1"), line)


@pytest.mark.parametrize("line", ["ps", "info", "service ls", "leave --force"])
def test_another_user_is_refused_with_advice(lab: Lab, line: str) -> None:
    with pytest.raises(CommandFailed, match=rf"(?s)`sudo \S*pyswarm \.\.\.`.*usermod -aG {GROUP}"):
        as_user(lab.host("w1"), line, is_member=False)


def test_internal_sockets_stay_closed(lab: Lab) -> None:
    assert open_sockets(lab.host("m1")) == {*WORKER_SOCKETS, "manager.sock"}


def test_access_to_adopted_daemons_follows_the_settings(lab: Lab) -> None:
    host = lab.host("w1")
    file = NodePaths(host.state).config_file
    config, runtime_pid = file.read_text(), daemon_pid(host, "pyswarm-runtime")

    def apply(text: str, sockets: set[str]) -> None:
        file.write_text(text)
        host.run("kill", "-KILL", *host.run("pgrep", "-f", "pyswarm[.]worker[.]node").stdout.split())
        lab.wait_until(lambda: open_sockets(host) == sockets, f"access to {sockets}", timeout_seconds=60)

    for closed in (f"{config}enabled = false\n", config.replace(f'"{GROUP}"', '"no-such-group"')):
        apply(closed, set())
        with pytest.raises(CommandFailed, match="for root only"):
            as_user(host, "ps")
        apply(config, WORKER_SOCKETS)
    assert daemon_pid(host, "pyswarm-runtime") == runtime_pid


def test_a_member_leaves_and_joins_again(lab: Lab) -> None:
    assert "left" in as_user(lab.host("w1"), "leave")
    assert "joined" in as_user(lab.host("w1"), join_command(lab.host("m1")))
