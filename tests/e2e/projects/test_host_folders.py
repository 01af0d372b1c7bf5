"""Host folders under `up`: created on one node, awaited there, and never replaced by an empty one."""

import json
import tempfile
from collections.abc import Iterator
from typing import Any

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive

COUNTER = "echo start >> /data/starts; trap 'exit 0' TERM; httpd -f -p 80 -h /data & wait"


@pytest.fixture
def disk(cluster: Cluster) -> Iterator[str]:
    """A path at which each host has a file system of its own. Lab hosts share all others."""
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="disk-") as path:
        for host in cluster.up():
            host.run("mount", "-t", "tmpfs", "disk", path)
        yield path
        for host in cluster.up():
            cluster.pyswarm("node", "update", "--availability=active", host.name)
            host.run("umount", "--lazy", path)


@pytest.fixture
def admin(developer: Developer, cluster: Cluster) -> Developer:
    credentials = cluster.pyswarm("user", "create", f"admin-{developer.name}", "--role=admin", "--credentials")
    developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    return developer


def write_project(developer: Developer, **volumes: list[Any]) -> None:
    services = {
        name: {"image": BUSYBOX, "command": ["sh", "-c", COUNTER], "volumes": mounts}
        for name, mounts in volumes.items()
    }
    developer.write({"compose.yaml": json.dumps({"services": services})})


def hosts_with(cluster: Cluster, path: str) -> list[str]:
    return [host.name for host in cluster.up() if host.run("test", "-e", path, check=False).returncode == 0]


def hosts_of(cluster: Cluster, service: str) -> list[str]:
    return [replica.host for replica in cluster.running(service)]


def test_an_operator_gets_no_folder(developer: Developer, cluster: Cluster, disk: str):
    write_project(developer, db=[f"{disk}/db:/data"])
    assert "admin" in developer.fails("up")
    assert not hosts_with(cluster, f"{disk}/db")


def test_a_created_folder_keeps_its_services_through_a_drain_down_and_a_lost_disk(
    admin: Developer, cluster: Cluster, disk: str
):
    folder, db = f"{disk}/data/db", f"{admin.name}_db"
    write_project(admin, db=[f"{folder}:/data"], reader=[f"{folder}:/data:ro"])
    first = admin.run("up")
    assert (first.returncode, "missing, so it is created" in first.stdout, "will fail" in first.stderr) == (
        0,
        True,
        False,
    )
    (home,) = hosts_with(cluster, folder)
    assert hosts_of(cluster, db) == hosts_of(cluster, f"{admin.name}_reader") == [home]
    assert "is unchanged" in admin.ok("up")

    assert "stays down: waits for" in admin.run("node", "update", "--availability=drain", home).stderr
    cluster.until(lambda: "--availability active" in admin.ok("why", db), "the task waits for its node")
    admin.ok("down")
    assert "that node takes no tasks" in admin.run("up", "--dry-run").stderr
    admin.ok("node", "update", "--availability=active", home)

    cluster.lab.host(home).run("mv", f"{disk}/data", f"{disk}/away")
    assert "it is missing there now" in admin.run("up", "--no-wait").stderr
    cluster.until(lambda: "mount that on node" in admin.ok("why", db), "the task waits for its folder")
    assert not hosts_with(cluster, folder)
    cluster.lab.host(home).run("mv", f"{disk}/away", f"{disk}/data")
    admin.ok("up")
    assert cluster.lab.host(home).run("cat", f"{folder}/starts").stdout == "start\n" * 2

    admin.ok("down")
    cluster.lab.host(home).run("rm", "-r", folder)
    assert "which is missing on node" in admin.fails("up")
    for service in (db, f"{admin.name}_reader"):
        admin.ok("service", "update", "--volume-policy=empty", service)
    admin.ok("up", "--overwrite-hand-changes")
    assert hosts_with(cluster, f"{folder}/starts") == [home]


def test_a_folder_with_content_is_found_and_no_task_starts_on_an_empty_one(
    admin: Developer, cluster: Cluster, disk: str
):
    db, m1, w1 = f"{admin.name}_db", cluster.lab.host("m1"), cluster.lab.host("w1")
    w1.run("touch", f"{disk}/rows")
    write_project(admin, db=[f"{disk}:/data"])
    assert "found on w1" in admin.ok("up")
    admin.ok("node", "update", "--availability=drain", "w1")
    cluster.until(lambda: "mount it on m1" in admin.ok("why", db), "the task has tried m1")
    assert hosts_with(cluster, f"{disk}/starts") == ["w1"]

    m1.run("touch", f"{disk}/rows")
    admin.ok("service", "update", "--detach", "--force", db)
    cluster.until(lambda: "a separate copy" in admin.ok("why", db), "m1 to turn the task away")
    assert hosts_with(cluster, f"{disk}/starts") == ["w1"]
    admin.ok("service", "update", "--constraint-add=node.hostname==m1", db)
    assert hosts_of(cluster, db) == ["m1"]


@pytest.mark.parametrize("home", ["m1", "w1"])
def test_a_stack_starts_on_the_node_that_has_the_content(admin: Developer, cluster: Cluster, disk: str, home: str):
    cluster.lab.host(home).run("touch", f"{disk}/rows")
    write_project(admin, db=[f"{disk}:/data"])
    admin.ok("stack", "deploy", "-c", "compose.yaml", admin.name)
    assert hosts_with(cluster, f"{disk}/starts") == [home]


@pytest.fixture
def no_docker(cluster: Cluster) -> Iterator[None]:
    """Hide this machine's /var/lib/docker from the lab hosts, whose own files are elsewhere."""
    for host in cluster.up():
        host.run("mount", "-t", "tmpfs", "empty", "/var/lib")
    yield
    for host in cluster.up():
        host.run("umount", "--lazy", "/var/lib")


@pytest.mark.usefixtures("no_docker")
def test_dockers_socket_and_volumes_are_those_of_pyswarm(admin: Developer, cluster: Cluster):
    paths = ("/var/run/docker.sock", "/var/lib/docker")
    write_project(admin, tool=["/data", *(f"{path}:{path}:ro" for path in paths)])
    assert "only the folder `volumes`" in admin.run("up").stderr
    check = "test -S /var/run/docker.sock && ls /var/lib/docker/volumes"
    assert admin.name in admin.ok("service", "exec", f"{admin.name}_tool", "sh", "-c", check)
    assert not any(hosts_with(cluster, path) for path in paths)


def test_a_global_service_gets_the_folder_on_every_node(admin: Developer, cluster: Cluster, disk: str):
    service = {"image": BUSYBOX, "command": "httpd -f", "volumes": [f"{disk}/logs:/logs"], "deploy": {"mode": "global"}}
    admin.write({"compose.yaml": json.dumps({"services": {"agent": service | {"stop_grace_period": "0s"}}})})
    admin.ok("up")
    assert hosts_with(cluster, f"{disk}/logs") == ["m1", "w1"]
    assert "is unchanged" in admin.ok("up")
