"""Real databases, under writes, get their data back after a migration and after a failed conversion."""

import json
import re

import pytest
from lib.applications.databases import DatabaseProject
from lib.harness.declared_programs import declare_group
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

DESTROY = "rm -rf /data/*; echo new format > /data/db; exit 1"


def deployed(developer: Developer, engine: str, storage: str) -> DatabaseProject:
    if engine == "mariadb":
        declare_group("--projects")
    project = DatabaseProject(developer, engine, storage)
    project.write()
    developer.ok("up")
    return project


@pytest.mark.parametrize(
    ("engine", "storage"),
    [
        pytest.param("sqlite", "local", marks=pytest.mark.journey("restore_points")),
        ("sqlite", "cluster"),
        ("sqlite", "folder"),
        ("postgres", "local"),
        ("postgres", "cluster"),
        ("mariadb", "local"),
        ("mariadb", "cluster"),
    ],
)
def test_a_dropped_column_and_a_failed_conversion_are_taken_back(developer: Developer, engine: str, storage: str):
    project, name = deployed(developer, engine, storage), developer.name
    before = project.wait_for_writes()

    project.write(migration=project.DROP)
    assert "First, a restore point is taken of" in developer.ok("up")
    assert "restore point of" in developer.ok("stack", "history", name)
    earlier = project.acknowledged()
    later = project.wait_for_writes() - earlier

    assert "is set aside" in developer.fails("stack", "rollback", "--with-data", name)  # nobody has answered
    done = developer.run("stack", "rollback", "--with-data", "--yes", name)
    assert (done.returncode, bool(re.search(r"was restored\. `pyswarm data restore", done.stderr))) == (0, True)
    rows = project.query("select id from t where email is not null")
    assert (before - rows, later & rows) == (set(), set())
    project.check()

    set_aside = project.acknowledged()
    project.wait_for_writes()
    project.write(before_serving=DESTROY)
    assert "was restored, because the new version" in developer.fails("up")
    acknowledged = project.wait_for_writes() - set_aside
    assert acknowledged - project.query("select id from t") == set()
    project.check()


def test_without_a_health_check_one_connection_keeps_the_new_versions_data(developer: Developer):
    def deploy(start: str) -> str:
        service = {"build": ".", "volumes": ["data:/data"], "ports": ["8001:80"], "stop_grace_period": "0s"}
        developer.write(
            {
                "compose.yaml": json.dumps({"services": {"db": service}, "volumes": {"data": {}}}),
                "Dockerfile": f'FROM {BUSYBOX}\nCOPY start /\nCMD ["sh", "/start"]\n',
                "start": start,
            }
        )
        developer.run("up")
        return developer.get(developer.url(8001, "/file")).strip()

    assert deploy("[ -e /data/file ] || echo old > /data/file; exec httpd -f -h /data") == "old"
    assert deploy("echo converted > /data/file; sleep 5; exit 1") == "old"
    answers_once = "httpd -h /data; wget -qO- 127.0.0.1/file"
    assert deploy(f"sleep 5; echo acknowledged > /data/file; {answers_once}; exit 1") == "acknowledged"


@pytest.mark.parametrize("victim", ["node", "leader"])
def test_a_deploy_and_its_rollback_with_data_outlast_a_kill(cluster: Cluster, developer: Developer, victim: str):
    """Each kill follows the submission at once, and so hits the point and the restore while they are under way."""
    cluster.pyswarm("node", "update", "--availability", "pause", "m1")
    try:
        project, name = deployed(developer, "postgres", "local"), developer.name
    finally:
        cluster.pyswarm("node", "update", "--availability", "active", "m1")

    def kill_and_wait() -> None:
        if victim == "node":
            cluster.lab.host("w1").kill()
            cluster.lab.host("w1").boot()
        else:
            cluster.lab.host("m1").run("kill", "-9", str(daemon_pid(cluster.lab.host("m1"), "pyswarm-manager")))
        cluster.until(lambda: "Ready" in cluster.pyswarm("node", "ls"), "the manager to answer")
        developer.run("stack", "wait", name)
        project.wait_for_writes()
        project.check()

    before = project.wait_for_writes()
    project.write(migration=project.DROP)
    developer.ok("up")
    developer.ok("stack", "rollback", "--with-data", "--yes", "--detach", name)
    kill_and_wait()
    assert before <= project.query("select id from t where email is not null")

    project.write(migration=project.DROP)
    with developer.start("up") as deploy:
        cluster.until(lambda: "4" in developer.ok("stack", "history", "-q", name).split(), "the submission")
        deploy.kill()
    kill_and_wait()
    assert before <= project.query("select id from t")
