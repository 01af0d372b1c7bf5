"""The label reaches the rules of a task's node. The test only reads them, and sends nothing to a metadata address."""

import re

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.long

COMPOSE_FILE = """
services:
  backup:
    image: {image}
    command: [sleep, "999"]
    stop_grace_period: 0s
    deploy: {{labels: {labels}, placement: {{constraints: [node.hostname == w1]}}}}
"""


def test_the_label_opens_and_closes_it_without_a_restart(cluster: Cluster, developer: Developer) -> None:
    service = f"{developer.name}_backup"

    def listed(kind: str, name: str) -> str:
        return cluster.lab.host("w1").run("nft", "list", kind, "inet", "pyswarm_firewall", name).stdout

    def clients() -> list[str]:
        return re.findall(r"\d+\.\d+\.\d+\.\d+", listed("set", "metadata_clients_ip"))

    def deploy(labels: str) -> list[str]:
        developer.write({"compose.yaml": COMPOSE_FILE.format(image=BUSYBOX, labels=labels)})
        developer.ok("up", "-d")
        return developer.ok("service", "ps", "-q", service).split()

    (task_id,) = deploy("{}")
    assert re.search(r"169\.254\.169\.254.* jump to_metadata", listed("chain", "forward"))
    assert clients() == []

    assert deploy("{com.pyswarm.metadata-access: true}") == [task_id]
    cluster.until(lambda: len(clients()) == 1, "the task's address in the set")
    assert f" {clients()[0]}/" in developer.ok("service", "exec", service, "ip", "address")

    assert deploy("{}") == [task_id]
    cluster.until(lambda: clients() == [], "an empty set")
