"""A stack whose services depend on each other: planned, deployed in that order, and its waits reported."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.states import TaskState

SHOP = """services:
  web:
    image: r/web:1
    depends_on: {db: {condition: service_healthy}, first: {condition: service_completed_successfully}}
    deploy: {replicas: 2, update_config: {monitor: 0s}}
  db: {image: "r/db:1", deploy: {update_config: {monitor: 0s}}}
  first: {image: "r/first:1", depends_on: [db], deploy: {mode: replicated-job}}
"""


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"), a_node("n2"))
        yield live


@pytest.fixture
def upgraded(manager: LiveManager) -> LiveManager:
    assert manager.snapshot.cluster is not None
    manager.write(Update(replace(manager.snapshot.cluster, format=FORMAT)))
    manager.write(
        *(Update(with_overlay(node, number)) for number, node in enumerate(manager.snapshot.nodes(), start=1))
    )
    return manager


@pytest.fixture
def file(tmp_path: Path) -> str:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP)
    return str(path)


@pytest.mark.long
def test_a_plan_shows_the_order_and_a_deploy_keeps_it(pyswarm: Any, upgraded: LiveManager, file: str) -> None:
    plan = pyswarm.ok("stack", "plan", "-c", file, "shop")
    assert "    starts once shop_db is healthy and shop_first has completed\n    shop_web.1  -> n" in plan
    pyswarm.ok("stack", "deploy", "--resolve-image", "never", "-c", file, "shop")
    ended = [task.status.timestamp for task in upgraded.snapshot.tasks() if task.state is TaskState.COMPLETE]
    assert [at < task.status.timestamp for at in ended for task in upgraded.running("shop_web")] == [True, True]
    inspected = pyswarm.ok("service", "inspect", "--pretty", "shop_web")
    assert "shop_db (healthy)" in inspected
    assert "Nothing would change." in pyswarm.ok("stack", "plan", "-c", file, "shop")


def test_a_waiting_service_shows_what_it_waits_for(pyswarm: Any, upgraded: LiveManager, file: str) -> None:
    upgraded.stuck.add("r/db:1")
    pyswarm.ok("stack", "deploy", "--resolve-image", "never", "-d", "-c", file, "shop")
    why = "waits until shop_db is healthy and shop_first has completed"
    upgraded.until(lambda: any(task.status.err == why for task in upgraded.snapshot.tasks()))
    assert why in pyswarm.ok("stack", "ps", "--no-trunc", "shop")
    assert "`pyswarm why shop_db`" in pyswarm.ok("why", "shop_web")


@pytest.mark.long
def test_a_deploy_fails_when_a_service_can_never_start(pyswarm: Any, upgraded: LiveManager, file: str) -> None:
    Path(file).write_text(SHOP.replace('"r/db:1", deploy: {', '"r/db:1", deploy: {replicas: 0, '))
    error = pyswarm.fails("stack", "deploy", "--resolve-image", "never", "-c", file, "shop")
    assert "shop_db has 0 replicas" in error
    assert "`pyswarm service scale shop_db=1`" in error
