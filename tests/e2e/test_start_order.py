"""A stack starts in the order that its file asks for, although its client has gone and the leader is lost meanwhile."""

import pytest
from lib.labs.cluster import REGISTRY, Cluster

pytestmark = pytest.mark.thorough

STACK = f"""
services:
  web:
    image: {REGISTRY}/web:1
    depends_on: {{first: {{condition: service_completed_successfully}}}}
    deploy: {{replicas: 2, placement: {{constraints: [node.role==worker]}}}}
  first:
    image: {REGISTRY}/web:1
    entrypoint: /bin/true
    depends_on: {{db: {{condition: service_healthy}}}}
    deploy: {{mode: replicated-job, placement: {{constraints: [node.role==worker]}}}}
  db:
    image: {REGISTRY}/web:1
    healthcheck: {{test: test -e /tmp/well, interval: 200ms, start_period: 1m, start_interval: 200ms}}
    deploy: {{placement: {{constraints: [node.role==worker]}}}}
"""


def test_a_service_starts_after_its_dependency_across_a_leader_change(cluster: Cluster):
    cluster.web_image("1")
    cluster.lab.host("m1").run("sh", "-c", f"cat >/tmp/order.yaml <<'E'\n{STACK}\nE")
    cluster.pyswarm("stack", "deploy", "-d", "-c", "/tmp/order.yaml", "order", on="m1")

    def waits() -> bool:
        output = cluster.pyswarm("stack", "ps", "--no-trunc", "order")
        return "waits until order_first has completed" in output and "waits until order_db is healthy" in output

    cluster.until(waits, "both to report what they wait for")
    cluster.until(lambda: any(r.current.startswith("Starting") for r in cluster.replicas("order_db")), "the first")
    leader = cluster.leader()
    cluster.lab.kill(leader)
    cluster.until(lambda: cluster.leader() != leader, "another leader")
    assert waits()

    (db,) = [r for r in cluster.replicas("order_db") if r.current.startswith("Starting")]
    cluster.pyswarm("container", "exec", db.id, "touch", "/tmp/well", on=db.host)
    cluster.until(lambda: len(cluster.running("order_web")) == 2, "the last of them to run")
    assert [r.current.split()[0] for r in cluster.replicas("order_first")] == ["Complete"]

    before = {replica.id for replica in cluster.running("order_web")}
    cluster.pyswarm("service", "scale", "-d", "order_db=0")
    cluster.until(lambda: not cluster.running("order_db"), "the first to be gone")
    assert {replica.id for replica in cluster.running("order_web")} == before
    cluster.pyswarm("stack", "rm", "--detach=false", "order")
