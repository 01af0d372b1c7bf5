"""Contexts on a lab, beyond the journey in test_remote_access.py: ssh's failures, registries, rotation and Docker."""

import base64
import json
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.images.oci_images import entry, layer_tar, make_image, push
from lib.images.registry import docker_registry
from lib.images.token_registry import HOST, token_registry
from lib.labs.cluster import Cluster
from lib.labs.laptop import Laptop, sshd_on
from lib.labs.startup import formed_lab
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = pytest.mark.exhaustive

_READ_ONLY = 'mount --bind -o ro "$HOME" "$HOME" && exec pyswarm "$@"'


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A lab of its own, because these tests rotate the root and change a node's settings."""
    with formed_lab(managers=2, workers=0) as lab:
        yield Cluster(lab)


@pytest.fixture
def laptop(cluster: Cluster, tmp_path: Path) -> Laptop:
    return Laptop(cluster.lab, tmp_path / "laptop")


def connect_as(cluster: Cluster, laptop: Laptop, name: str, role: str) -> None:
    invitation = cluster.pyswarm("user", "create", "-q", "--role", role, name)
    laptop.ok("context", "create", name, "--invitation", "-", cluster.lab.host("m1").address, input=invitation)


def test_failures_of_ssh_are_shown_and_do_not_use_up_the_invitation(cluster: Cluster, laptop: Laptop) -> None:
    invitation, manager = cluster.pyswarm("user", "create", "-q", "--role", "viewer", "ann"), cluster.lab.host("m2")
    create = ("context", "create", "prod", "--invitation", "-", "--via")
    with sshd_on(cluster.lab, "m1", laptop):
        assert "Permission denied" in laptop.fails(*create, "ssh://nobody@m1", manager.address, input=invitation)
        assert "Connection refused" in laptop.fails(*create, "ssh://root@m1", f"{manager.address}:9", input=invitation)
        laptop.ok(*create, "ssh://root@m1", manager.address, input=invitation)

        # A user who takes longer to type the passphrase than the first manager's head start is asked only once.
        key, askpass = laptop.home / "ssh-m1/key", laptop.home / "askpass"
        subprocess.run(["ssh-keygen", "-q", "-p", "-a", "1", "-N", "secret", "-f", key], check=True)
        askpass.write_text(f"#!/bin/sh\necho asked >> {askpass}.log; echo Touch the key >&2; sleep 6; echo secret\n")
        askpass.chmod(0o755)
        done = laptop.run("pyswarm", "node", "ls", SSH_ASKPASS=str(askpass), SSH_ASKPASS_REQUIRE="force")
    assert (done.returncode, done.stderr) == (0, "Touch the key\n")
    assert Path(f"{askpass}.log").read_text() == "asked\n"


def test_a_read_only_context_gets_its_certificate_each_time(cluster: Cluster, laptop: Laptop) -> None:
    connect_as(cluster, laptop, "bob", "viewer")
    (learned,) = laptop.home.rglob("learned-*.json")
    learned.unlink()
    done = laptop.run("unshare", "--mount", "sh", "-c", _READ_ONLY, "sh", "node", "ls")
    assert (done.returncode, done.stderr, learned.exists()) == (0, "", False)


def test_the_leader_pins_an_image_with_the_laptops_docker_login(cluster: Cluster, laptop: Laptop, tmp_path: Path):
    connect_as(cluster, laptop, "eve", "operator")
    (laptop.home / ".docker").mkdir()
    logins = {"auths": {HOST: {"auth": base64.b64encode(b"eve:password").decode()}}}
    (laptop.home / ".docker/config.json").write_text(json.dumps(logins))
    create = ("pyswarm", "service", "create", "-d", "--replicas", "0", "--name")
    with docker_registry() as filled:
        push(filled.url, "app", "1", make_image(layer_tar(entry("a", b"a")), config={"Cmd": ["/a"]}))
        with token_registry(cluster.lab, filled.storage, tmp_path) as registry:
            registry.set_passwords(eve="password")
            assert "failed to resolve" in laptop.run(*create, "without", f"{HOST}/app:1").stderr
            assert laptop.run(*create, "with", "--with-registry-auth", f"{HOST}/app:1").stderr == "Using context eve\n"
    assert "@sha256:" in laptop.ok("service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "with")


def test_a_context_in_use_follows_a_rotation_and_an_unused_one_needs_the_digest(cluster: Cluster, laptop: Laptop):
    connect_as(cluster, laptop, "watcher", "viewer")
    connect_as(cluster, laptop, "rotator", "admin")
    connect_as(cluster, laptop, "unused", "viewer")
    with laptop.popen("pyswarm", "events", "--since", "1h", "--format", "{{.Actor.Attributes.name}}") as events:
        assert events.stdout is not None
        try:
            assert events.stdout.readline()
            rotated = laptop.run("pyswarm", "--context", "rotator", "ca", "--rotate")
            assert rotated.returncode == 0, rotated
            cluster.pyswarm("network", "create", "after-rotation")
            assert "after-rotation\n" in events.stdout
        finally:
            events.send_signal(signal.SIGINT)
            events.communicate(timeout=TIMEOUT_SECONDS)

    assert "--root-digest" in laptop.fails("--context", "unused", "node", "ls")
    digest = re.findall(r"--root-digest (\w+)", rotated.stdout + rotated.stderr)[0]
    laptop.ok("context", "update", "unused", "--root-digest", digest)
    laptop.ok("--context", "unused", "node", "ls")


def test_the_docker_cli_acts_as_the_exported_user(cluster: Cluster, laptop: Laptop) -> None:
    host = cluster.lab.host("m1")
    cluster.pyswarm("docker-certificate", "--server", host.address, f"{host.state}/etc/pyswarm/docker-api", on="m1")
    host.extra_config = '[docker-api]\nlisten = "0.0.0.0:2376"\n'
    cluster.lab.kill("m1")
    cluster.recover()
    connect_as(cluster, laptop, "dan", "viewer")
    variables = laptop.ok("context", "export", "--docker", str(laptop.home / "docker files"))

    listed = laptop.run("sh", "-c", f"{variables}{DEBIANS_CLIENT} node ls --format '{{{{.Hostname}}}}'")
    assert listed.stdout.split() == ["m1", "m2"], listed
    assert "viewer" in laptop.run("sh", "-c", f"{variables}{DEBIANS_CLIENT} network create -d overlay a").stderr
