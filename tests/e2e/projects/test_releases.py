"""A project with a migration goes through what happens to a team's deploys: cancelled jobs, repairs and incidents."""

import json

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(400)]

QUICK = {
    "stop_grace_period": "0s",
    "deploy": {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}},
}


def write(developer: Developer, version: str, *, migration_seconds: int = 0, port: int = 8001) -> None:
    """The version "bad" crashes. The migration notes its beginning and its end in a file that `web` serves."""
    note = "echo $$(cat /www/index.html) {} >> /www/data/log"
    migrate = f"{note.format('begun')}; sleep $$(cat /seconds); {note.format('done')}"
    shared = {"build": ".", "volumes": ["data:/www/data"], **QUICK}
    services = {
        "migrate": {"command": ["sh", "-c", migrate], **shared},
        "web": {
            "command": ["sh", "-c", "grep bad /www/index.html && exit 1; exec httpd -f -h /www"],
            "ports": [f"{port}:80"],
            "environment": {"POOL": "5"},
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            **shared,
        },
    }
    developer.write(
        {
            "compose.yaml": json.dumps({"services": services, "volumes": {"data": {}}}),
            "Dockerfile": f"FROM {BUSYBOX}\nCOPY index.html /www/\nCOPY seconds /\n",
            "index.html": version,
            "seconds": str(migration_seconds),
        }
    )


def history(developer: Developer) -> list[str]:
    return developer.ok("stack", "history", "--format", "{{.Release}} {{.Status}}", developer.name).splitlines()


@pytest.mark.journey("releases")
def test_releases_outlive_their_clients_and_take_turns(cluster: Cluster, developer: Developer) -> None:
    def site(path: str = "/") -> str:
        return developer.get(developer.url(8001, path))

    def cancel_during_migration(version: str) -> None:
        with developer.start("up") as job:
            cluster.until(lambda: f"{version} begun" in site("/data/log"), "the migration to begin", 90)
            job.kill()

    name = developer.name
    write(developer, "one")
    developer.ok("up")

    write(developer, "two", migration_seconds=5)
    cancel_during_migration("two")
    assert "release 2 of stack" in developer.run("stack", "ps", name).stderr
    developer.ok("stack", "wait", name)
    assert site() == "two"

    write(developer, "three", migration_seconds=20)
    cancel_during_migration("three")
    assert "is applying stage 1 of 2" in developer.ok("why", name)
    write(developer, "bad")
    error = developer.fails("up")
    assert "Release 4 is waiting for the one-time step" in error
    assert "run their previous version" in error
    assert "three done" in site("/data/log")
    assert site() == "two"
    assert history(developer) == ["4 undone", "3 superseded", "2 * succeeded", "1 succeeded"]

    log = site("/data/log")
    (developer.folder / "compose.yaml").unlink()
    assert f"{name}_web" in developer.ok("stack", "rollback", "--to=1", "--dry-run", name)
    developer.ok("stack", "rollback", "--to=1", name)
    assert (site(), site("/data/log")) == ("one", log)


def test_a_repair_survives_an_incident_and_staging_is_promoted(cluster: Cluster, developer: Developer) -> None:
    name, staging = developer.name, f"{developer.name}-staging"
    write(developer, "one")
    developer.ok("up")
    write(developer, "two", port=8002)
    developer.ok("up", "--name", staging)

    developer.ok("stack", "lock", "--reason", "the database is overloaded", name)
    developer.ok("service", "update", "-q", "--env-add", "POOL=50", f"{name}_web")
    write(developer, "bad")
    assert "the database is overloaded" in developer.fails("up")
    developer.ok("stack", "unlock", name)

    assert f"dev-{name} changed env POOL" in developer.fails("up")
    assert "run their previous version" in developer.fails("up", "--yes")
    assert "env: POOL changed" in developer.ok("stack", "diff", name)

    assert "changed env POOL" in developer.fails("stack", "promote", staging, name)
    developer.ok("stack", "promote", "--yes", staging, name)
    assert developer.get(developer.url(8001)) == "two"
