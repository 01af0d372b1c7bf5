"""A node keeps working with the state that released versions stored: journal, tasks, containers, images and volumes.

`released/7de8cba/lab.tar.zst` is the directory of a lab of that version, one manager and one worker, which lost power
while services, jobs and volumes were in use. `released/7e450e6c` is the same lab after an upgrade to that version, with
overlay networks, an image that only the cluster holds, and standalone containers added. `released/f4c4e27c` adds a
route, a sidecar, a cluster volume with a standby, a snapshot and a backup, a StatefulSet, a user and autoscaling. To
keep it small, its registry lacks the proxy's layer, which both nodes hold.
"""

import fcntl
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import REGISTRY, Cluster
from lib.routes.route_lab import RouteClient
from lib.util.private_mounts import private_mounts
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.deploy.lab.lab import LABS, Lab

pytestmark = pytest.mark.long

RELEASED = Path(__file__).with_name("released")
IMAGE = f"{REGISTRY}/web:1"
REPLICAS = {"everywhere": "2/2", "full": "3/3", "keeper": "1/1", "web_web": "6/6"}
"""The replicas that `service ls` showed when the power was cut."""


@pytest.fixture
def released(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """That lab with its machines switched on again, under the present version."""
    with private_mounts(), open("/run/pyswarm-test-released.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the lab's name is stored, so two runs would share its cgroups
        # Standalone containers store absolute paths, so the lab must be where it was made.
        subprocess.run(["mount", "--bind", tmp_path_factory.mktemp("labs"), LABS.parent], check=True)
        LABS.mkdir()
        archive = RELEASED / request.param / "lab.tar.zst"
        subprocess.run(["tar", "--zstd", "--xattrs", "-xf", archive, "-C", LABS], check=True)
        lab = Lab.load("rel")
        try:
            lab.start_network()
            for name in lab.hosts:
                lab.boot(name)
            yield Cluster(lab)
        finally:
            lab.down()


@pytest.mark.parametrize("released", ["7de8cba"], indirect=True)
def test_a_node_works_with_the_state_of_a_released_version(released: Cluster) -> None:
    def kept() -> str:
        """Return what the service `keeper` finds in the volume `kept`, once its next task runs."""
        container = released.pyswarm("container", "ls", "--filter", "name=keeper", "--quiet", on="m1").strip()
        return released.pyswarm("container", "exec", container, "cat", "/data/kept", on="m1").strip()

    def replicas() -> dict[str, str]:
        listing = released.pyswarm("service", "ls", "--format", "{{.Name}} {{.Replicas}}", on="m1")
        return {name: count for name, _, count in (line.partition(" ") for line in listing.splitlines())}

    # At first the managers still report the state from before the power cut.
    released.until(lambda: kept() == "kept", "the service with the volume to run again")
    released.until(lambda: REPLICAS.items() <= replicas().items(), "every service to run again")
    assert (replicas()["nightly"], replicas()["sums"]) == ("0/0 (0/1 completed)", "0/0 (4/4 completed)")
    assert released.pyswarm("secret", "ls", "--format", "{{.Name}}", on="m1").split() == ["db-password.2"]
    assert len(released.pyswarm("image", "ls", "--quiet", on="m1").split()) == 1


@pytest.mark.parametrize("released", ["7e450e6c"], indirect=True)
def test_networks_volumes_and_standalone_containers_of_format_2_still_work(released: Cluster) -> None:
    def output(container: str, *command: str) -> str:
        return released.pyswarm("exec", container, *command, on="w1")

    def replicas() -> dict[str, str]:
        listed = released.pyswarm("service", "ls", "--format", "{{.Name}} {{.Replicas}}", on="m1")
        return dict(line.split(" ", 1) for line in listed.splitlines())

    released.until(lambda: bool(output("shop_db.1", "cat", "/data/rows")), "the database to find its rows")
    expected = REPLICAS | {"shop_db": "1/1", "shop_front": "2/2"}
    released.until(lambda: expected.items() <= replicas().items(), "every service to run again")
    released.until(lambda: bool(output("page", "cat", "/data/page", "/layer")), "the standalone container to restart")
    released.pyswarm("start", "guest", on="w1")
    released.until(lambda: output("guest", "wget", "-qO-", "http://shop_front/health") == "ok\n", "the overlay")


@pytest.mark.parametrize("released", ["f4c4e27c"], indirect=True)
def test_routes_cluster_volumes_backups_and_users_of_format_3_still_work(released: Cluster) -> None:
    def output(service: str, *command: str) -> str:
        return released.pyswarm("service", "exec", service, *command)

    def is_routed() -> bool:
        try:
            return client.get("https://vault.test/health", timeout_seconds=3).body == "ok\n"
        except OSError:
            return False

    released.until(lambda: output("vault_keep", "cat", "/data/rows") == "vault\n", "the cluster volume's rows", 90)
    released.until(lambda: output("kube_notes", "cat", "/data/rows") == "kept\n", "the StatefulSet's rows")
    assert output("kube_notes", "sh", "-c", "echo $WORD") == "kept\n"
    assert "helper" in released.pyswarm("container", "ls", on="m1")
    client = RouteClient(released.lab, "w1", ca_pem=released.pyswarm("proxy", "ca"))
    released.until(is_routed, "the route to answer with a certificate of the stored CA")
    assert "reader" in released.pyswarm("user", "ls")
    assert json.loads(released.pyswarm("service", "inspect", "shop_front"))[0]["Spec"]["Autoscale"]["MaxReplicas"] == 4

    wait_for_standby(released, "vault_data")
    for name, source in (("snapshot", ["first"]), ("backup", [])):
        released.pyswarm("volume", "restore", "--as", name, "vault_data", *source, timeout_seconds=120)
    mounts = [f"--mount=type=cluster,source={name},target=/{name}" for name in ("snapshot", "backup")]
    released.pyswarm("service", "create", "--name", "restored", "--update-monitor", "100ms", *mounts, IMAGE)
    assert output("restored", "cat", "/snapshot/rows", "/backup/rows") == "vault\n" * 2
