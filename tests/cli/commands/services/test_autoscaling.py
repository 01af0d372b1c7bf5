"""Autoscaled services on the command line, against a whole manager in memory."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import Scale

pytestmark = pytest.mark.long

CREATE = ("service", "create", "-q", "--name", "web", "--update-monitor", "0s", "--update-parallelism", "0")
SHOP = """services:
  web:
    image: r/web:1
    deploy:
      autoscale: {min: 2, max: MAX, cpu: 70%}
      resources: {reservations: {cpus: "0.1"}}
"""


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        yield live


def autoscale_to(manager: LiveManager, name: str, replicas: int) -> None:
    (scale,) = manager.snapshot.all(Scale)
    manager.write(Update(replace(scale, replicas=replicas, previous_replicas=scale.replicas, reason="CPU was high")))
    manager.until(lambda: len(manager.running(name)) == replicas)


def listed(pyswarm: Any) -> str:
    return pyswarm.ok("service", "ls", "--format", "{{.Replicas}}").strip()


def test_commands_show_and_wait_for_the_current_count(pyswarm: Any, manager: LiveManager) -> None:
    pyswarm.ok(*CREATE, "--replicas", "3", "--autoscale", "min=2,max=20,cpu=0.5", "r/web:1")
    assert listed(pyswarm) == "3/3 (auto 2-20)"
    autoscale_to(manager, "web", 6)
    pyswarm.ok("service", "update", "-q", "--env-add", "A=1", "--autoscale", "max=30", "web")
    assert listed(pyswarm) == "6/6 (auto 2-30)"
    for command in (("service", "inspect"), ("inspect", "--type", "service")):
        spec = json.loads(pyswarm.ok(*command, "web"))[0]["Spec"]
        assert spec["Mode"] == {"Replicated": {"Replicas": 6}}
        assert (spec["Autoscale"]["MaxReplicas"], spec["Autoscale"]["NanoCPUs"]) == (30, 500_000_000)
    pretty = " ".join(pyswarm.ok("service", "inspect", "--pretty", "web").split())
    assert "Replicas: 6 Autoscale: min=2,max=30,cpu=0.5,scale_down_after=5m" in pretty
    assert "3 → 6: CPU was high" in pyswarm.ok("why", "web")


def test_setting_the_count_is_refused_until_autoscaling_is_off(pyswarm: Any, manager: LiveManager) -> None:
    pyswarm.ok(*CREATE, "--autoscale", "min=2,max=20,cpu=0.5", "r/web:1")
    autoscale_to(manager, "web", 6)
    for command in (("scale", "web=9"), ("scale", "web=1"), ("update", "--replicas", "9", "web")):
        refusal = pyswarm.fails("service", *command)
        assert "service web is autoscaled" in refusal
        assert "--autoscale min=N,max=N web" in refusal
        assert "--no-autoscale --replicas N web" in refusal
    assert "cannot be combined" in pyswarm.fails("service", "update", "--autoscale", "max=9", "--no-autoscale", "web")
    pyswarm.ok("service", "update", "-q", "--no-autoscale", "web")
    assert (listed(pyswarm), manager.snapshot.count("scale")) == ("6/6", 0)
    assert "raise min" in pyswarm.fails("service", "update", "--autoscale", "max=9,cpu=1", "--replicas", "2", "web")
    pyswarm.ok("service", "update", "-q", "--autoscale", "max=9,cpu=1", "web")
    assert listed(pyswarm) == "6/6 (auto 1-9)"
    pyswarm.ok("service", "update", "-q", "--no-autoscale", "--replicas", "2", "web")
    assert listed(pyswarm) == "2/2"


def test_a_stack_is_planned_and_deployed_at_its_current_count(
    pyswarm: Any, manager: LiveManager, tmp_path: Path
) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(SHOP.replace("MAX", "20"))
    assert "2 tasks would start" in pyswarm.ok("stack", "plan", "-c", str(file), "shop")
    pyswarm.ok("stack", "deploy", "-d", "-c", str(file), "shop")
    autoscale_to(manager, "shop_web", 6)
    version = manager.snapshot.version
    file.write_text(pyswarm.ok("stack", "config", "-c", str(file)))
    pyswarm.ok("stack", "deploy", "-d", "-c", str(file), "shop")
    assert manager.snapshot.version == version
    file.write_text(SHOP.replace("MAX", "4"))
    plan = pyswarm.ok("stack", "plan", "-c", str(file), "shop")
    assert "autoscale.max_replicas: 20 -> 4" in plan
    assert "0 tasks would start; 2 would stop" in plan
