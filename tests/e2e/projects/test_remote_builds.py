"""`build`, `image load` and `image ls|rm --cluster` through a context, and what they keep an operator from doing."""

import json
import os
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

from pyswarm.proto.model.objects import STACK_LABEL

pytestmark = pytest.mark.exhaustive


def build(developer: Developer, name: str, dockerfile: str) -> str:
    """Build an image from the project folder, and return the progress."""
    developer.write({"Dockerfile": dockerfile})
    result = developer.run("build", "-t", name, ".")
    assert result.returncode == 0, result.stderr
    return result.stderr


def refused_build(developer: Developer, dockerfile: str, *options: str) -> str:
    developer.write({"Dockerfile": dockerfile})
    return developer.fails("build", "-t", f"{developer.name}_refused", *options, ".")


def stored_images(developer: Developer) -> list[str]:
    return developer.ok("image", "ls", "--cluster", "-q").split()


def create_service(developer: Developer, image: str, *options: str) -> tuple[str, ...]:
    name = developer.name
    return ("service", "create", "-q", f"--name={name}_web", f"--label={STACK_LABEL}={name}", *options, image)


def test_a_worker_builds_with_its_cache_and_another_node_runs_the_image(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_web"
    developer.write({"index.html": "one\n"} | {f"many/{number}": str(number) for number in range(3000)})
    (developer.folder / "large").write_bytes(os.urandom(5 << 20))
    dockerfile = f'FROM {BUSYBOX}\nRUN ip route | grep default\nCOPY . /www\nCMD ["httpd", "-f", "-h", "/www"]\n'
    assert "built on w1" in build(developer, name, dockerfile)
    developer.write({"index.html": "two\n"})
    assert "CACHED" in build(developer, name, dockerfile)

    developer.ok(*create_service(developer, name, "--constraint=node.hostname==m1", "-p8000:80"))

    assert developer.get(developer.url(8000)) == "two\n"
    assert len(stored_images(developer)) == 2
    assert f"needs {name}" in developer.fails("image", "rm", "--cluster", name)
    developer.ok("service", "rm", name)
    developer.ok("image", "rm", "--cluster", name)
    assert stored_images(developer) == []
    records = cluster.pyswarm("audit", f"--user=dev-{developer.name}", "--format=json").splitlines()
    actions = {json.loads(record)["action"] for record in records}
    assert {"image.build", "image.store", "cluster-image.remove"} <= actions


def test_a_base_image_comes_from_the_node_that_holds_it(cluster: Cluster, developer: Developer) -> None:
    directory = cluster.lab.directory / "shared-base"
    directory.mkdir()
    (directory / "Dockerfile").write_text(f"FROM {BUSYBOX}\nRUN echo shared > /origin\n")
    cluster.pyswarm("build", "-t", "registry.invalid/base:1", str(directory), on="m1")
    dockerfile = "FROM registry.invalid/base:1\nRUN grep shared /origin\n"
    cluster.pyswarm("node", "update", "--availability=drain", "w1")  # so that it does not become a holder
    cluster.pyswarm("image", "push", "--cluster", "registry.invalid/base:1", on="m1")
    cluster.pyswarm("node", "update", "--availability=active", "w1")

    assert "built on w1" in build(developer, f"{developer.name}_web", dockerfile)


def test_an_archive_is_stored_only_if_all_its_names_are_the_operators(cluster: Cluster, developer: Developer) -> None:
    own, archive = f"{developer.name}_base:1", developer.folder / "images.tar"
    cluster.pyswarm("image", "pull", BUSYBOX, on="m1")
    for name in (own, "registry.invalid/postgres:16"):
        cluster.pyswarm("image", "tag", BUSYBOX, name, on="m1")
    cluster.pyswarm("image", "save", "-o", str(archive), own, "registry.invalid/postgres:16", on="m1")
    assert "may store only images named STACK_NAME" in developer.fails("image", "load", "-i", str(archive))
    assert stored_images(developer) == []
    assert "postgres" not in cluster.pyswarm("image", "ls", on="w1")

    cluster.pyswarm("image", "save", "-o", str(archive), own, on="m1")
    assert developer.ok("image", "load", "-i", str(archive)) == f"Loaded image: {own}\n"
    build(developer, f"{developer.name}_web", f"FROM {own}\nRUN true\n")
    developer.ok("image", "rm", "--cluster", own)


def test_an_operator_cannot_read_another_stacks_or_the_nodes_images(
    cluster: Cluster, developer: Developer, tmp_path: Path
) -> None:
    owner = Developer(cluster, tmp_path / "other", f"bank{developer.name}")
    name = f"{owner.name}_web"
    build(owner, name, f"FROM {BUSYBOX}\nRUN echo private > /private\n")
    digest = stored_images(owner)[0].partition("@")[2]
    image_id = owner.ok("build", "-q", "-t", name, ".").strip()
    cluster.pyswarm("image", "tag", image_id, "registry.invalid/local:1", on="w1")

    for reference in (name, f"registry.invalid/any@{digest}"):
        assert "not found in your stacks" in refused_build(developer, f"FROM {reference}\n")
        assert "not found in your stacks" in developer.fails(*create_service(developer, reference))
    assert "not found in your stacks" in refused_build(developer, f"FROM scratch\nCOPY --from={name} /private /\n")
    assert "cannot use an image ID" in refused_build(developer, f"FROM {image_id}\n")
    assert "only a node has" in refused_build(developer, "FROM registry.invalid/local:1\n")
    assert "stores no image" in developer.fails("image", "rm", "--cluster", name)
    assert "may store only" in developer.fails("build", "-t", name, ".")
    assert stored_images(developer) == []


def test_a_build_gets_neither_the_nodes_network_nor_its_loopback(developer: Developer) -> None:
    assert "host's network" in refused_build(
        developer, f"FROM {BUSYBOX}\nRUN --network=host true\n", "--allow=network.host"
    )
    for address in ("http://127.0.0.1:9/file", "http://localhost:9/repository.git"):
        assert "cannot reach the node's loopback" in refused_build(developer, f"FROM scratch\nADD {address} /\n")


def test_a_cut_connection_ends_the_build_and_stores_nothing(cluster: Cluster, developer: Developer) -> None:
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nRUN echo started-$((1+1)) && sleep 600\n"})
    with developer.start("build", "-t", f"{developer.name}_web", ".") as process:
        assert process.stderr is not None
        assert any("started-2" in line for line in process.stderr)
        process.kill()

    build(developer, f"{developer.name}_next", f"FROM {BUSYBOX}\nRUN true\n")  # the node runs one build at a time

    assert [image.partition(":")[0] for image in stored_images(developer)] == [f"{developer.name}_next"]


def test_root_deploys_on_a_manager_and_rebuilds_an_image_whose_only_holder_is_lost(cluster: Cluster) -> None:
    directory = cluster.lab.directory / "rooted"
    directory.mkdir()
    (directory / "Dockerfile").write_text(f'FROM {BUSYBOX}\nRUN date > /built\nCMD ["sleep", "600"]\n')
    (directory / "compose.yaml").write_text("services: {web: {build: ., stop_grace_period: 0s}}\n")
    up = ("up", "--file", str(directory / "compose.yaml"))
    cluster.pyswarm("node", "update", "--availability=drain", "m1")  # so that it does not become a holder
    cluster.pyswarm(*up, on="m1")
    cluster.lab.kill("w1")
    cluster.until(lambda: "w1 (down)" in cluster.pyswarm("image", "ls", "--cluster", "rooted_web"), "w1 is down")
    cluster.pyswarm("node", "update", "--availability=active", "m1")

    cluster.pyswarm(*up, on="m1")

    assert [replica.host for replica in cluster.running("rooted_web")] == ["m1"]
    cluster.pyswarm("stack", "rm", "rooted")
