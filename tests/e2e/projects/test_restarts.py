"""Services without `restart`: a server always comes back, and a completed step stays completed."""

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive


def compose(*, step: str) -> str:
    return f"""\
x-common: &common
  image: {BUSYBOX}
  deploy: {{placement: {{constraints: [node.hostname==w1]}}, update_config: {{monitor: 1s}}}}
services:
  web:
    <<: *common
    command: [sh, -c, "httpd -h /etc; trap 'exit 0' TERM; sleep 86400 & wait"]
    ports: ["8011:80"]
  seed:
    <<: *common
    command: {step}
"""


def tasks(developer: Developer, service: str) -> list[str]:
    return developer.ok("service", "ps", "-q", f"{developer.name}_{service}").split()


def test_a_server_survives_reboots_and_a_step_runs_once(cluster: Cluster, developer: Developer) -> None:
    def is_serving() -> bool:
        return bool(developer.get(developer.url(8011, "/hosts")))

    developer.write({"compose.yaml": compose(step="echo one")})
    developer.ok("up")
    step = tasks(developer, "seed")
    for is_orderly in (True, False):
        cluster.until(is_serving, "the server to answer")
        if is_orderly:
            cluster.lab.host("w1").run("pyswarm-runtime", "--end-containers", "20")
        cluster.lab.kill("w1")
        cluster.lab.boot("w1")
        cluster.recover()
    cluster.until(is_serving, "the server to answer")
    server = tasks(developer, "web")
    developer.ok("up")
    assert (tasks(developer, "seed"), tasks(developer, "web")) == (step, server)

    developer.write({"compose.yaml": compose(step="echo two")})
    developer.ok("up")
    assert (len(tasks(developer, "seed")), tasks(developer, "web")) == (2, server)
