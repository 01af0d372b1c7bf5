"""`why`, `stack plan` and `stack rollback` against a whole manager in memory."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node

from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.model.objects import STACK_LABEL

SHOP = """services:
  web: {{image: "r/web:{version}", deploy: {{replicas: {replicas}, update_config: {{monitor: 0s, parallelism: 0}}}}}}
  db: {{image: "r/db:1", deploy: {{update_config: {{monitor: 0s}}}}}}
"""


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"), a_node("n2", labels={"disk": "ssd"}))
        yield live


def stack_file(tmp_path: Path, version: int = 1, replicas: int = 2) -> str:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP.format(version=version, replicas=replicas))
    return str(path)


def test_wait_timeout_ends_the_wait_and_keeps_the_change(pyswarm: Any, manager: LiveManager):
    flags = ("--name", "far", "--constraint", "node.labels.disk==tape", "--wait-timeout", "0.1")
    error = pyswarm.fails("service", "create", *flags, "r/far:1")
    assert "stopped waiting after 100ms (--wait-timeout)" in error
    assert "`pyswarm service ps far`" in error
    assert [service.spec.name for service in manager.snapshot.services()] == ["far"]


def test_why_explains_a_task_a_service_and_a_node(pyswarm: Any, manager: LiveManager):
    pyswarm.ok("service", "create", "-d", "--name", "web", "--replicas", "2", "r/web:1")
    manager.until(lambda: len(manager.running("web")) == 2)
    pyswarm.ok("service", "create", "-d", "--name", "far", "--constraint", "node.labels.disk==tape", "r/far:1")
    manager.until(lambda: any(t.status.err for t in manager.snapshot.tasks()))
    task = pyswarm.ok("why", "web.1")
    assert "running on n" in task
    assert "the service needs 2 replicas (Raft index " in task
    assert "assigned to node n" in task
    service = pyswarm.ok("why", "far")
    assert service.startswith("Service far (")
    assert "node.labels.disk==tape" in service
    assert "pyswarm node update --label-add disk=tape n1" in service
    node = pyswarm.ok("why", "n2")
    assert "Node n2 (n2): ready, availability active" in node
    assert "far.1 waits for a node; refused here by constraints" in node
    output = json.loads(pyswarm.ok("why", "--format", "json", "far"))
    assert output["groups"][0]["nodes"] == ["n1", "n2"]
    assert "no task, service or node is called missing" in pyswarm.fails("why", "missing")
    pyswarm.ok("service", "create", "-d", "--name", "shop_web", "--label", f"{STACK_LABEL}=shop", "r/web:1")
    assert "Stack shop: it has no release" in pyswarm.ok("why", "shop")


def test_why_without_a_quorum_says_that_writes_may_wait(pyswarm: Any, monkeypatch: pytest.MonkeyPatch):
    async def explain(*_arguments: Any) -> None:
        raise NoLeader("the cluster has no leader")

    monkeypatch.setattr(ControlServicer, "Explain", explain)
    with live_manager(pyswarm.paths.manager_socket):
        error = pyswarm.fails("why", "db")
    assert "`pyswarm raft status`" in error
    assert "writes to a volume with `standby: sync` wait" in error


@pytest.mark.long
def test_a_plan_shows_what_a_deploy_would_do_and_changes_nothing(pyswarm: Any, manager: LiveManager, tmp_path: Path):
    text = pyswarm.ok("stack", "plan", "-c", stack_file(tmp_path), "shop")
    assert "Service shop_web: create" in text
    assert "shop_web.2  -> n" in text
    assert text.rstrip().endswith("3 tasks would start; 0 would stop. Nothing has been done.")
    dry_run = pyswarm.ok("stack", "deploy", "--dry-run", "-c", stack_file(tmp_path), "shop")
    assert dry_run.endswith("3 tasks would start; 0 would stop. Nothing has been done.\n")
    assert not list(manager.snapshot.services())
    pyswarm.ok("stack", "deploy", "-d", "-c", stack_file(tmp_path), "shop")
    manager.until(lambda: len(manager.running("shop_web")) == 2 and len(manager.running("shop_db")) == 1)
    assert "Nothing would change." in pyswarm.ok("stack", "plan", "-c", stack_file(tmp_path), "shop")
    changed = pyswarm.ok("stack", "plan", "-c", stack_file(tmp_path, version=2, replicas=3), "shop")
    assert "task_template.container_spec.image: r/web:1 -> r/web:2" in changed
    assert "Service shop_web: update" in changed
    assert "Service shop_db: leave as it is\n" in changed
    assert "3 tasks would start; 2 would stop" in changed
    output = json.loads(pyswarm.ok("stack", "plan", "--format", "json", "-c", stack_file(tmp_path, 2), "shop"))
    assert output["services"][0]["change"]["action"] == "updated"


@pytest.mark.long
def test_rollback_restores_the_stack_and_follows_its_progress(pyswarm: Any, manager: LiveManager, tmp_path: Path):
    deploy = ("stack", "deploy", "-d", "-c")
    pyswarm.ok(*deploy, stack_file(tmp_path), "shop")
    refusal = pyswarm.fails("stack", "rollback", "shop")
    assert "was deployed only once" in refusal
    assert "stack rm" not in refusal, "the advice would take a working stack down"
    pyswarm.ok(*deploy, stack_file(tmp_path, version=2, replicas=3), "shop")
    manager.until(lambda: len(manager.running("shop_web")) == 3)
    out = pyswarm.ok("stack", "rollback", "shop")
    assert "Updating service shop_web" in out
    assert len(manager.running("shop_web")) == 2
    service = manager.snapshot.service_by_name("shop_web")
    assert service is not None
    assert service.spec.task_template.container_spec.image == "r/web:1"
