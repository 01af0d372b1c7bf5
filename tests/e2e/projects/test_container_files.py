"""Under `up`, a container's files last as they do under Compose."""

import json

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SCRIPT = "echo -n x >> /starts; sync /starts /; httpd; until [ -e /crash ]; do sleep 0.2; done; rm /crash; exit 1"


def up(developer: Developer, version: str) -> str:
    service = {
        "image": BUSYBOX,
        "command": ["sh", "-c", SCRIPT],
        "environment": {"VERSION": version},
        "restart": "always",
        "stop_grace_period": "0s",
        "deploy": {"placement": {"constraints": ["node.hostname==w1"]}, "update_config": {"monitor": "1s"}},
    }
    developer.write({"compose.yaml": json.dumps({"services": {"web": service}})})
    return developer.ok("up")


def test_files_last_until_the_service_changes(cluster: Cluster, developer: Developer) -> None:
    def wait_for_starts(count: int) -> None:
        command = ("service", "exec", f"{developer.name}_web", "cat", "/starts")
        cluster.until(lambda: developer.run(*command).stdout == "x" * count, f"a file with {count} starts")

    up(developer, "one")
    cluster.pyswarm("update", "--task-history-limit", "0")
    try:
        developer.ok("compose", "stop")
        up(developer, "one")
        wait_for_starts(2)
        developer.ok("compose", "restart")
        wait_for_starts(3)
        developer.ok("compose", "exec", "web", "touch", "/crash")
        wait_for_starts(4)
        cluster.lab.kill("w1")
        cluster.lab.boot("w1")
        cluster.recover()
        wait_for_starts(5)
    finally:
        cluster.pyswarm("update", "--task-history-limit", "5")

    up(developer, "two")
    wait_for_starts(1)
