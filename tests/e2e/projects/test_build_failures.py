"""A build through a context when its upload is cut, its leader is lost, or its base image needs a login."""

import base64
import hashlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.images.token_registry import HOST, token_registry
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive

LARGE_BYTES = 40 << 20


@pytest.fixture(scope="module")
def project_cluster() -> Iterator[Cluster]:
    """Three managers, so that one can be lost."""
    with formed_lab(managers=3, workers=0) as lab:
        push_to_lab(lab, busybox_image(), "busybox:1")
        yield Cluster(lab)


def stored_images(developer: Developer) -> list[str]:
    return developer.ok("image", "ls", "--cluster", "-q").split()


def uploaded_bytes(cluster: Cluster) -> int:
    directories = (NodePaths(host.state).runtime / "build" for host in cluster.up())
    return sum(file.stat().st_size for directory in directories for file in directory.rglob("*") if file.is_file())


def test_a_cut_upload_stores_nothing_and_leaves_no_partial_file(cluster: Cluster, developer: Developer) -> None:
    content, build = os.urandom(LARGE_BYTES), ("build", "-t", f"{developer.name}_web", ".")
    check = f"RUN sha256sum /large | grep {hashlib.sha256(content).hexdigest()}"
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nCOPY large /\n{check}\n"})
    (developer.folder / "large").write_bytes(content)
    with developer.start(*build) as process:
        cluster.until(lambda: uploaded_bytes(cluster) > 1 << 20, "the upload to begin")
        process.kill()
        assert uploaded_bytes(cluster) < LARGE_BYTES
    assert stored_images(developer) == []

    developer.ok(*build)

    assert len(stored_images(developer)) == 1


def test_a_base_image_is_pulled_with_the_users_login(cluster: Cluster, developer: Developer, tmp_path: Path) -> None:
    build = ("build", "-t", f"{developer.name}_web", ".")
    developer.write({"Dockerfile": f"ARG REGISTRY={HOST}\nFROM $REGISTRY/busybox:1\nRUN true\n"})
    with token_registry(cluster.lab, cluster.lab.directory / "registry/storage", tmp_path) as registry:
        registry.set_passwords(ann="anns-password")
        assert "`docker login`" in developer.fails(*build)
        logins = {"auths": {HOST: {"auth": base64.b64encode(b"ann:anns-password").decode()}}}
        (developer.laptop.home / ".docker").mkdir()
        (developer.laptop.home / ".docker/config.json").write_text(json.dumps(logins))

        developer.ok(*build)

        assert {user for host in cluster.up() for user in registry.users_from(host.address)} == {"ann"}


def test_copies_of_a_removed_image_stay_private(cluster: Cluster, developer: Developer, tmp_path: Path) -> None:
    owner = Developer(cluster, tmp_path / "other", f"bank{developer.name}")
    name = f"{owner.name}_web"
    owner.write({"Dockerfile": f'FROM {BUSYBOX}\nRUN date > /private\nCMD ["sleep", "600"]\n'})
    image_id = owner.ok("build", "-q", "-t", name, ".").strip()
    cluster.until(
        lambda: all(image_id in cluster.pyswarm("image", "ls", "-aq", "--no-trunc", on=h.name) for h in cluster.up()),
        "a copy on every node",
    )
    owner.ok("image", "rm", "--cluster", name)

    service, label = f"{developer.name}_web", f"--label={STACK_LABEL}={developer.name}"
    developer.ok("service", "create", "-d", "--no-resolve-image", "--mode=global", f"--name={service}", label, image_id)

    def refusing_hosts() -> set[str]:
        assert cluster.running(service) == []
        return {task.host for task in cluster.replicas(service) if task.error}

    cluster.until(lambda: refusing_hosts() == set(cluster.lab.hosts), "every node to refuse the image")
    developer.ok("service", "rm", service)


def test_a_build_outlives_the_leader(cluster: Cluster, developer: Developer) -> None:
    leader = cluster.leader()
    cluster.pyswarm("node", "update", "--availability=pause", leader)  # so that it does not build
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nRUN echo started-$((1+1)) && sleep 1\n"})
    with developer.start("build", "-t", f"{developer.name}_web", ".") as process:
        assert process.stderr is not None
        assert any("started-2" in line for line in process.stderr)
        cluster.lab.kill(leader)
        progress = process.stderr.read()
        assert process.wait() == 0, progress

    assert len(stored_images(developer)) == 1
