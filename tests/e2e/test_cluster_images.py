"""An image that only one node has runs on all, without a registry, and outlives that node."""

import json
import time
from pathlib import Path

import pytest
from lib.images.oci_images import entry, folder, layer_tar, make_image, oci_layout
from lib.labs.cluster import Cluster, by_host

from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = pytest.mark.journey("images")

NAME = f"{REGISTRY}/nowhere:1"


def test_an_image_of_one_node_runs_on_all_and_survives_its_loss(cluster: Cluster, tmp_path: Path):
    base = layer_tar(folder("bin"), entry("bin/sleep", BUSYBOX.read_bytes(), mode=0o755))
    image = make_image(
        base, layer_tar(entry("made", str(time.time()).encode())), config={"Cmd": ["/bin/sleep", "9999"]}
    )
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_layout((NAME, image)))
    first = next(name for name in cluster.managers() if name != cluster.leader())
    cluster.pyswarm("image", "load", "-i", str(archive), on=first)

    def holders() -> list[str]:
        return json.loads(cluster.pyswarm("image", "ls", "--cluster", "--format", "json"))["Keepers"].split(", ")

    create = ("pyswarm", "service", "create", "-d", "--name", "own", "--stop-grace-period", "0s", NAME)
    assert "it is now stored in the cluster" in cluster.lab.host(first).run(*create).stderr
    (stored,) = json.loads(cluster.pyswarm("service", "inspect", "own"))
    assert stored["Spec"]["TaskTemplate"]["Placement"]["Platforms"] == [{"Architecture": "amd64", "OS": "linux"}]
    pushed = cluster.pyswarm("image", "push", "--cluster", "-q", NAME, on=first)
    assert pushed == f"{NAME}@{image.digest}\n"
    before = holders()
    assert len(before) == 3
    assert first in before
    for holder in before:
        assert image.id not in cluster.pyswarm("image", "prune", "-af", on=holder)

    cluster.lab.kill(first)
    others = set(cluster.lab.hosts) - {first}
    cluster.until(lambda: len(holders()) == 3 and set(holders()) <= others, "a replacement image holder")
    cluster.pyswarm("service", "scale", "-d", "own=4")
    cluster.until(lambda: set(by_host(cluster.running("own"))) == others, "a replica on every other node")

    assert "service own needs" in cluster.refused("image", "rm", "--cluster", NAME, on=cluster.leader())

    # As without the cluster's images: load another one under the tag, and force an update.
    newer = make_image(base, layer_tar(entry("made", b"later")), config={"Cmd": ["/bin/sleep", "9999"]})
    archive.write_bytes(oci_layout((NAME, newer)))
    cluster.pyswarm("image", "load", "-i", str(archive), on=cluster.leader())
    cluster.pyswarm("service", "update", "-d", "--force", "own", on=cluster.leader())
    assert newer.digest in cluster.pyswarm(
        "service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "own"
    )

    cluster.pyswarm("service", "rm", "own")
    assert f"No longer kept: {NAME}@{newer.digest}" in cluster.pyswarm("image", "rm", "--cluster", NAME)
