"""Release 0.4.0 gave each task a private copy of a writable folder. The next `up` moves it into a volume."""

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.projects.folder_project import FolderProject, folder_service
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

RELEASE = "6106a13d"
FILES = {
    "config/settings.yml": "first\n",
    "config/rewritten.yml": "first\n",
    "config/deleted.yml": "first\n",
    "app/main.py": "first\n",
    "data/rows": "first\n",
}
WRITES = """\
cd /config; mkdir state; echo program > state/db; chown -R 33:33 state; chmod 700 state
echo program > rewritten.yml; rm deleted.yml; echo program > /data/rows
"""

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


@pytest.fixture
def old() -> Path:
    return release.built(RELEASE)


@pytest.fixture
def old_cluster(old: Path) -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1, version=old) as lab:
        push_to_lab(lab, busybox_image(), "busybox:1")
        yield Cluster(lab)


def test_up_carries_over_what_the_tasks_of_release_0_4_have_written(
    old_cluster: Cluster, old: Path, tmp_path: Path
) -> None:
    cluster, new = old_cluster, release.importable(release.REPOSITORY, tmp_path / "new")
    developer = Developer(cluster, tmp_path / "home", "shop")
    services = {
        "web": folder_service("./config:/config", "./app:/app", "./data:/data"),
        "worker": folder_service("./app:/app"),
        "remote": folder_service("./app:/app"),
    }
    services["remote"]["deploy"]["placement"] = {"constraints": ["node.hostname==m1"]}
    project = FolderProject(developer, services, FILES)
    developer.laptop.environment["PYTHONPATH"] = str(old)
    assert "./config:/config  shipped" in developer.ok("up", "--upload-data")
    services["remote"]["deploy"]["placement"] = {}  # its task stays on m1
    developer.write({"compose.yaml": json.dumps({"services": services})})
    developer.ok("up")
    del developer.laptop.environment["PYTHONPATH"]
    project.execute(WRITES)
    project.execute("echo worker > /app/report.txt", service="worker")
    assert [task.host for task in cluster.running("shop_remote")] == ["m1"]
    project.execute("echo remote > /app/remote.txt", service="remote")
    tasks, written = project.tasks(), project.files("/config")

    def check(*, edited: str) -> None:
        assert project.files("/config") == written | {"settings.yml": edited}
        assert project.execute("stat -c '%a %u:%g' /config/state /config/state/db") == "700 33:33\n644 33:33\n"
        assert project.files("/data") == {"rows": "program"}
        for service in services:
            assert project.files("/app", service=service) == {"main.py": edited, "report.txt": "worker"}

    developer.write(dict.fromkeys(("config/settings.yml", "app/main.py", "data/rows"), "second\n"))
    release.upgrade_cold(new, cluster)
    cluster.recover()
    assert "private copy" in developer.run("up", "--dry-run").stderr
    assert (project.tasks(), project.files("/config")) == (tasks, written)

    result = developer.run("up")
    assert (result.returncode, "what its task has written" in result.stderr) == (0, True)
    check(edited="second")
    # Files are not carried from one node to another.
    assert project.kept() == [{"remote.txt": "remote"}]
    assert re.search(r"remote\.txt.*pyswarm data restore", result.stderr)
    assert "is unchanged" in developer.ok("up")
    project.crash()
    check(edited="second")
    developer.ok("stack", "rollback", "-q", "shop")
    check(edited="first")
    developer.ok("down")
    developer.ok("up")
    check(edited="second")


def test_services_that_share_a_folder_across_nodes_are_converted_once_their_constraints_allow_it(
    old_cluster: Cluster, old: Path, tmp_path: Path
) -> None:
    cluster, new = old_cluster, release.importable(release.REPOSITORY, tmp_path / "new")
    developer = Developer(cluster, tmp_path / "home", "shop")
    services = {"web": folder_service("./app:/app"), "remote": folder_service("./app:/app")}
    services["remote"]["deploy"]["placement"] = {"constraints": ["node.hostname==m1"]}
    project = FolderProject(developer, services, FILES)
    developer.laptop.environment["PYTHONPATH"] = str(old)
    developer.ok("up")
    del developer.laptop.environment["PYTHONPATH"]
    project.execute("echo web > /app/report.txt")
    tasks = project.tasks()
    release.upgrade_cold(new, cluster)
    cluster.recover()

    assert "Change their constraints" in developer.fails("up")
    assert project.tasks() == tasks

    services["remote"]["deploy"]["placement"] = {}
    developer.write({"compose.yaml": json.dumps({"services": services})})
    developer.ok("up")
    assert project.files("/app", service="remote") == {"main.py": "first", "report.txt": "web"}


def test_the_host_folder_of_a_project_of_release_0_4_is_protected_after_the_upgrade(
    old_cluster: Cluster, tmp_path: Path
) -> None:
    cluster, new = old_cluster, release.importable(release.REPOSITORY, tmp_path / "new")
    admin = Developer(cluster, tmp_path / "home", "shop")
    credentials = cluster.pyswarm("user", "create", "boss", "--role=admin", "--credentials")
    admin.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="disk-") as disk:
        for host in cluster.up():
            host.run("mount", "-t", "tmpfs", "disk", disk)
        command = ["sh", "-c", "touch /data/rows; exec httpd -f"]
        db = {"image": BUSYBOX, "command": command, "volumes": [f"{disk}:/data"], "stop_grace_period": "0s"}
        admin.write({"compose.yaml": json.dumps({"services": {"db": db}})})
        admin.laptop.environment["PYTHONPATH"] = str(release.built(RELEASE))
        admin.ok("up")
        del admin.laptop.environment["PYTHONPATH"]
        (task,) = cluster.running("shop_db")
        release.upgrade_cold(new, cluster)
        cluster.recover()
        assert "cannot reach a cloud's metadata service" in admin.ok("up")
        assert "is unchanged" in admin.ok("up")
        assert [replica.id for replica in cluster.running("shop_db")] == [task.id]
        admin.ok("node", "update", "--availability=drain", task.host)
        cluster.until(lambda: "where it is missing or empty" in admin.ok("why", "shop_db"), "the task waits")
        assert [host.name for host in cluster.up() if host.run("ls", disk).stdout] == [task.host]
