"""Restore the managers from a backup that is older than what the workers have."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer, project_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

PROJECT = f"""
services:
  db:
    image: {BUSYBOX}
    command: [httpd, -f]
    stop_grace_period: 1s
    volumes: [data:/data]
volumes:
  data:
"""


def create(cluster: Cluster, name: str) -> None:
    mount = "dst=/data" if name == "anonymous" else f"src={name},dst=/data"
    options = ("-d", "--stop-grace-period=1s", f"--name={name}", f"--mount={mount}")
    cluster.pyswarm("service", "create", *options, BUSYBOX, "httpd", "-f")


def shell(cluster: Cluster, service: str, script: str) -> str:
    cluster.until(lambda: len(cluster.running(service)) == 1, f"{service} to run", 120)
    return cluster.pyswarm("service", "exec", service, "sh", "-c", script)


def test_the_volumes_and_files_on_the_workers_count(tmp_path: Path) -> None:
    with project_lab(workers=2) as cluster:
        lab, run = cluster.lab, cluster.pyswarm
        old, late = (Developer(cluster, tmp_path / name, name) for name in ("old", "late"))
        for developer in (old, late):
            developer.write({"compose.yaml": PROJECT})
        backup, key_file = str(lab.directory / "backup"), str(lab.directory / "backup.key")

        run("node", "update", "--availability=pause", "m1")
        run("node", "update", "--availability=pause", "w2")
        create(cluster, "moved")
        old.ok("up", "-d")
        shell(cluster, "moved", "echo moved > /data/rows")
        run("node", "update", "--availability=active", "w2")
        run("backup", "--key-file", key_file, backup)

        run("volume", "move", "moved", "--to", "w2", timeout_seconds=120)
        shell(cluster, "old_db", "echo file > /outside")
        old.ok("compose", "restart")
        run("node", "update", "--availability=pause", "w1")
        late.ok("up", "-d")
        create(cluster, "created")
        create(cluster, "anonymous")
        for service in ("late_db", "created", "anonymous"):
            shell(cluster, service, f"echo {service} > /data/rows")
        lost_task_ids = {cluster.running(service)[0].id for service in ("old_db", "moved")}

        lab.kill("w2")
        run("leave", "--force", on="m1", timeout_seconds=120)
        run("restore", "--key-file", key_file, backup, on="m1", timeout_seconds=120)
        create(cluster, "created")
        create(cluster, "anonymous")
        cluster.until(lambda: "Node w2 has not reported" in run("why", "created"), "the task to wait", 120)
        for service in ("created", "moved"):
            print(advice := run("why", service))
            assert "empty" not in advice
        assert not cluster.running("created") + cluster.running("anonymous")

        lab.boot("w2")
        late.ok("up", "-d")
        for service in ("late_db", "created", "anonymous", "moved"):
            cluster.until(lambda name=service: [task.host for task in cluster.running(name)] == ["w2"], service, 120)
            assert shell(cluster, service, "cat /data/rows") == f"{service}\n"
        assert shell(cluster, "old_db", "cat /outside") == "file\n"
        assert lost_task_ids.isdisjoint(task.id for name in ("old_db", "moved") for task in cluster.running(name))
