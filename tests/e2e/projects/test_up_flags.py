"""`up --scale`, `--no-recreate` and `--renew-anon-volumes`."""

import json

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = pytest.mark.exhaustive

QUICK = {
    "healthcheck": {"test": "true", "interval": "1s"},
    "deploy": {"update_config": {"monitor": "1s"}},
}
"""Without these, `up` watches a new task for half a minute."""


def running_tasks(developer: Developer, key: str) -> set[str]:
    return set(developer.ok("service", "ps", "-q", "--filter=desired-state=running", f"{developer.name}_{key}").split())


def test_no_recreate_scales_and_creates_services_but_replaces_no_task(developer: Developer) -> None:
    def write(version: str, *keys: str) -> None:
        service = QUICK | {"build": ".", "command": "sleep 999", "init": True, "secrets": ["token"], "scale": 2}
        project = {"services": dict.fromkeys(keys, service), "secrets": {"token": {"file": "token"}}}
        dockerfile = f"FROM {BUSYBOX}\nENV VERSION={version}\n"
        developer.write({"compose.yaml": json.dumps(project), "token": version, "Dockerfile": dockerfile})

    def versions(key: str) -> str:
        return developer.ok(
            "service", "exec", f"{developer.name}_{key}", "sh", "-c", "echo $VERSION $(cat /run/secrets/*)"
        )

    write("1", "web", "idle")
    developer.ok("up", "--scale", "idle=1")
    web, idle = running_tasks(developer, "web"), running_tasks(developer, "idle")
    assert (len(web), len(idle)) == (2, 1)

    write("2", "web", "idle", "new")
    developer.ok("up", "--no-recreate", "--scale=web=3", "--scale=idle=1")
    assert web < running_tasks(developer, "web")
    assert idle == running_tasks(developer, "idle")
    assert [versions(key) for key in ("web", "idle", "new")] == ["1 1\n", "1 1\n", "2 2\n"]
    assert "is unchanged" in developer.ok("up", "--no-recreate", "--scale=web=3", "--scale=idle=1")


def test_renewed_volumes_start_empty_and_stay_while_the_old_ones_are_kept(
    cluster: Cluster, developer: Developer
) -> None:
    image = push_to_lab(cluster.lab, busybox_image(Volumes={"/data": {}}), "database:1")
    command = ["sh", "-c", "echo start | tee -a /data/starts /state/starts; exec sleep 999"]
    service = QUICK | {"image": image, "command": command, "init": True, "volumes": ["/state"]}
    developer.write({"compose.yaml": json.dumps({"services": {"db": service}})})

    def starts() -> int:
        return len(
            developer.ok("service", "exec", f"{developer.name}_db", "cat", "/data/starts", "/state/starts").split()
        )

    developer.ok("up")
    developer.ok("up", "--force-recreate")
    assert starts() == 4
    result = developer.run("up", "-V")
    assert (result.returncode, result.stdout.count("new volume"), result.stderr.count("data stays")) == (0, 2, 2)
    assert starts() == 2
    assert "is unchanged" in developer.ok("up")
    assert developer.ok("down").count(f"volume {developer.name}_db-") == 4
    assert "newest of several volumes" in developer.run("up").stderr
    assert starts() == 4
    assert developer.ok("down", "--volumes").count("Deleted volume") == 4
