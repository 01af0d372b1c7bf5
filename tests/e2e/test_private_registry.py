"""Workers that never logged in run images from a token-protected registry, through both clients."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.images.oci_images import entry, folder, layer_tar, make_image, push
from lib.images.registry import docker_registry
from lib.images.token_registry import HOST, TokenRegistry, token_registry
from lib.labs.cluster import Cluster

from pyswarm.common.values.logins import password_login
from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.thorough

SERVICES = ("ours", "theirs", "shared")
FLAGS = ("-d", "--stop-grace-period", "0s", "--restart-delay", "1s", "--constraint", "node.hostname==w1")


@pytest.fixture
def registry(cluster: Cluster, tmp_path: Path) -> Iterator[TokenRegistry]:
    base = layer_tar(folder("bin"), entry("bin/sleep", BUSYBOX.read_bytes(), mode=0o755))
    with docker_registry() as filled:
        for name in SERVICES:
            for tag in "12":
                marker = layer_tar(entry("version", f"{name}:{tag}".encode()))
                push(filled.url, name, tag, make_image(base, marker, config={"Cmd": ["/bin/sleep", "9999"]}))
        with token_registry(cluster.lab, filled.storage, tmp_path) as protected:
            yield protected


def test_a_worker_pulls_with_logins_that_only_it_receives(cluster: Cluster, registry: TokenRegistry, tmp_path: Path):
    passwords = {"ann": "anns-password", "bob": "bobs-password", "eve": "eves-password"}
    registry.set_passwords(**passwords)
    follower = next(name for name in cluster.managers() if name != cluster.leader())
    host = cluster.lab.host(follower)

    def pyswarm(*words: str) -> str:
        return cluster.pyswarm(*words, on=follower)

    def docker(*words: str) -> str:
        socket = f"unix://{NodePaths(host.state).docker_socket}"
        done = host.run(DEBIANS_CLIENT, "--config", str(tmp_path / "docker"), "--host", socket, *words)
        return done.stdout + done.stderr

    def until_running(name: str, tag: str) -> None:
        image = f"{HOST}/{name}:{tag}"
        cluster.until(lambda: [each.image for each in cluster.running(name)] == [image], f"{image} to run")

    def is_pinned(name: str) -> bool:
        return "@sha256:" in pyswarm("service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", name)

    # The login stays with the service after the user has logged out.
    pyswarm("login", "-u", "ann", "-p", passwords["ann"], HOST)
    pyswarm("service", "create", *FLAGS, "--with-registry-auth", "--name", "ours", f"{HOST}/ours:1")
    pyswarm("logout", HOST)
    until_running("ours", "1")
    pyswarm("service", "update", "-d", "--image", f"{HOST}/ours:2", "ours")
    assert is_pinned("ours")
    until_running("ours", "2")

    docker("login", "-u", "bob", "-p", passwords["bob"], HOST)
    output = docker("service", "create", *FLAGS, "--with-registry-auth", "--name", "theirs", f"{HOST}/theirs:1")
    assert len(output.split()) == 1, "the id, and no warning"
    docker("logout", HOST)
    until_running("theirs", "1")
    docker("service", "update", "-d", "--image", f"{HOST}/theirs:2", "theirs")
    until_running("theirs", "2")

    # Other services' logins are of no use to this one, which starts once the cluster has a login.
    pyswarm("service", "create", *FLAGS, "--name", "shared", f"{HOST}/shared:1")
    cluster.until(lambda: any("denied" in each.error for each in cluster.replicas("shared")), "a denied pull")
    assert "rejected" in cluster.refused("login", "--cluster", "-u", "eve", "-p", "wrong", HOST, on=follower)
    assert pyswarm("login", "--cluster", "-u", "eve", "-p", passwords["eve"], HOST) == "Login Succeeded\n"
    until_running("shared", "1")

    tasks = {each.id for name in SERVICES for each in cluster.running(name)}
    registry.set_passwords(zoe="zoes-password")
    pyswarm("login", "--cluster", "-u", "zoe", "-p", "zoes-password", HOST)
    assert {each.id for name in SERVICES for each in cluster.running(name)} == tasks
    docker("service", "update", "-d", "--image", f"{HOST}/shared:2", "shared")
    assert is_pinned("shared")
    until_running("shared", "2")

    assert registry.users_from(cluster.lab.host("w1").address) == {"ann", "bob", "eve", "zoe"}
    assert registry.users_from(cluster.lab.host("w2").address) == set()
    assert {
        name for name in cluster.lab.hosts if "received registry logins" in cluster.log(name, "pyswarm-worker")
    } == {"w1"}

    shown = pyswarm("service", "inspect", *SERVICES) + docker("service", "inspect", *SERVICES)
    shown += pyswarm("login", "--cluster", "--list") + pyswarm("events", "--since", "10m", "--until", "0s")
    on_disk = [file for each in cluster.up() for file in files_of(each.state)]
    assert any("raft" in file.parts for file in on_disk)
    for user, password in (*passwords.items(), ("zoe", "zoes-password")):
        for secret in (password, password_login(user, password).password):
            assert secret not in shown
            assert [file for file in on_disk if secret.encode() in content_of(file)] == []

    pyswarm("service", "rm", *SERVICES)
    pyswarm("logout", "--cluster", HOST)
    assert pyswarm("login", "--cluster", "--list", "--format", "{{.Registry}}") == ""

    def holds_no_logins() -> bool:
        log = cluster.log("w1", "pyswarm-worker")
        return log.count("dropped registry logins") == log.count("received registry logins")

    cluster.until(holds_no_logins, "the worker to drop its logins")
    cluster.until(lambda: not tasks & set(cluster.containers(cluster.lab.host("w1"))), "the containers to be gone")


def files_of(root: Path) -> list[Path]:
    """Return a host's configuration, logs and state, without its images and containers."""
    paths = NodePaths(root)
    folders = [root / "etc/pyswarm", root / "var/log/pyswarm", *paths.runtime.parent.iterdir()]
    return [file for each in folders if each != paths.runtime for file in (each, *each.rglob("*")) if file.is_file()]


def content_of(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""  # a running daemon has removed it
