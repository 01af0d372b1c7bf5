"""`node update --availability drain --wait` and `service rebalance` against a whole manager in memory."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.waits import tasks as task_waits
from pyswarm.cli.records import TaskList
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.spec import MoveConfig
from pyswarm.proto.model.states import Availability, TaskState, UpdateOrder

pytestmark = pytest.mark.long


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"), a_node("n2"))
        yield live


def create(pyswarm: Any, manager: LiveManager, replicas: int, *flags: str) -> None:
    pyswarm.ok("service", "create", "-d", "--name", "web", "--replicas", str(replicas), *flags, "r/web:1")
    manager.until(lambda: bool(manager.snapshot.service_by_name("web")) and len(manager.running("web")) == replicas)


def where(manager: LiveManager) -> Counter[str]:
    return Counter(t.node_id for t in manager.running("web"))


def test_a_drain_waits_until_nothing_is_left(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 4)
    result = pyswarm.run("node", "update", "--availability", "drain", "--wait", "n1")
    assert (result.status, result.out) == (0, "n1\n")
    assert result.err.endswith("n1: no task is left\n")
    assert where(manager) == {"n2": 4}


def test_a_drain_fails_with_the_reason_when_a_replacement_is_rejected(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 1, "--update-order", "start-first", "--restart-delay", "1m")
    manager.stuck.add("r/web:1")
    pyswarm.ok("node", "update", "--availability", "drain", "n1")
    manager.until(lambda: any(task.state is TaskState.READY for task in manager.snapshot.tasks_of_node("n2")))
    (task,) = manager.snapshot.tasks_of_node("n2")
    manager.write(Update(replace(task, status=replace(task.status, state=TaskState.REJECTED, err="No such image"))))
    result = pyswarm.run("node", "update", "--availability", "drain", "--wait", "n1")
    assert (result.status, where(manager)) == (1, {"n1": 1})
    assert "task web.1 cannot replace the one on node n1: No such image" in result.err


@pytest.fixture
def short_placement_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_waits, "PLACEMENT_SECONDS", 0.3)


@pytest.mark.usefixtures("short_placement_wait")
def test_a_drain_that_leaves_a_task_without_its_volume_fails_and_names_the_move(pyswarm: Any, manager: LiveManager):
    assert manager.snapshot.cluster is not None
    manager.write(Update(replace(manager.snapshot.cluster, format=FORMAT)))
    create(pyswarm, manager, 1, "--mount", "type=volume,source=data,target=/data")
    (node,) = where(manager)
    result = pyswarm.run("node", "update", "--availability", "drain", "--wait", node)
    assert result.status != 0
    assert f"of node {node} has nowhere to run" in result.err
    assert "`pyswarm volume move data --to NODE`" in result.err


@pytest.mark.usefixtures("short_placement_wait")
def test_a_drain_fails_for_a_stranded_task_that_ran_on_other_nodes_before(
    pyswarm: Any, manager: LiveManager, monkeypatch: pytest.MonkeyPatch
):
    list_tasks = ControlClient.tasks

    async def newest_first(client: ControlClient, **filters: Any) -> TaskList:
        listed = await list_tasks(client, **filters)
        return replace(listed, tasks=sorted(listed.tasks, key=lambda task: -task.created_at))

    monkeypatch.setattr(ControlClient, "tasks", newest_first)
    create(pyswarm, manager, 1)
    (first,) = where(manager)
    pyswarm.ok("node", "update", "--availability", "drain", "--wait", first)
    (second,) = where(manager)
    assert "has nowhere to run" in pyswarm.fails("node", "update", "--availability", "drain", "--wait", second)


def test_a_drain_warns_of_a_service_that_waits_for_its_local_volume(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 1, "--mount", "type=volume,source=data,target=/data")
    (node,) = where(manager)
    result = pyswarm.run("node", "update", "--availability", "drain", node)
    assert result.status == 0
    assert "Warning: service web stays down" in result.err
    assert "`pyswarm volume move data --to NODE`" in result.err


def test_a_drain_warns_that_other_nodes_may_lack_a_host_path(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 1, "--mount", "type=bind,source=/srv/pg,target=/data")
    (node,) = where(manager)
    assert "may lack host path /srv/pg" in pyswarm.run("node", "update", "--availability", "drain", node).err


@pytest.mark.usefixtures("short_placement_wait")
def test_a_drain_shows_wait_reasons_and_fails_after_its_timeout(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 2, "--replicas-max-per-node", "1")
    result = pyswarm.run("node", "update", "--availability", "drain", "--drain-timeout", "1s", "--wait", "n1")
    assert result.status != 0
    assert "has nowhere to run" in result.err
    assert "web." in result.err
    assert ": no suitable node (" in result.err
    assert where(manager) == {"n2": 1}


def test_waiting_is_only_allowed_when_draining(pyswarm: Any, manager: LiveManager):
    result = pyswarm.run("node", "update", "--wait", "--label-add", "a=b", "n1")
    assert result.status != 0
    assert "--availability drain" in result.err


def test_a_rebalance_moves_tasks_to_a_new_node_and_waits(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 6)
    assert pyswarm.ok("service", "rebalance") == "Nothing to move: the tasks are spread evenly.\n"
    manager.add(a_node("n3"))
    planned = pyswarm.ok("service", "rebalance", "--dry-run", "web").splitlines()
    assert [line.split("-> ")[1] for line in planned] == ["n3", "n3"]
    assert where(manager) == {"n1": 3, "n2": 3}
    out = pyswarm.ok("service", "rebalance", "web")
    assert out.splitlines()[-1] == "2 of 2 tasks moved"
    assert where(manager) == {"n1": 2, "n2": 2, "n3": 2}


def test_only_spread_services_can_be_rebalanced(pyswarm: Any, manager: LiveManager):
    pyswarm.ok("service", "create", "-d", "--name", "all", "--mode", "global", "r/web:1")
    assert "its tasks are not spread" in pyswarm.fails("service", "rebalance", "all")
    pyswarm.ok("service", "create", "-d", "--name", "tight", "--strategy", "binpack", "r/web:1")
    assert "packs its tasks" in pyswarm.fails("service", "rebalance", "tight")


def test_the_disruption_budget_is_set_and_shown(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 2, "--move-parallelism", "3", "--move-order", "stop-first", "--rebalance", "auto")
    service = manager.snapshot.service_by_name("web")
    assert service is not None
    assert service.spec.move_config == MoveConfig(3, UpdateOrder.STOP_FIRST, True)
    shown = pyswarm.ok("service", "inspect", "--pretty", "web")
    assert "MoveConfig:" in shown
    assert "stop-first" in shown
    pyswarm.ok("service", "update", "-d", "--rebalance", "manual", "web")
    changed = manager.snapshot.service_by_name("web")
    assert changed is not None
    assert changed.spec.move_config == MoveConfig(3, UpdateOrder.STOP_FIRST)
    assert "only replicated services" in pyswarm.fails(
        "service", "create", "-d", "--mode", "global", "--move-parallelism", "1", "r/web:1"
    )


def test_a_rollback_that_undoes_scaling_up_from_zero_warns(pyswarm: Any, manager: LiveManager):
    create(pyswarm, manager, 0)
    pyswarm.ok("service", "scale", "-d", "web=2")
    result = pyswarm.run("service", "rollback", "-d", "web")
    assert result.status == 0
    assert "Warning: service web stops" in result.err
    assert "`pyswarm service scale web=2`" in result.err


@pytest.mark.parametrize(
    ("has_volume", "flags", "is_typed", "answer", "is_asked"),
    [
        (True, (), True, "n", True),
        (True, (), True, "y", True),
        (True, ("-y",), True, "n", False),
        (True, (), False, "n", False),
        (False, (), True, "n", False),
    ],
    ids=["declined", "accepted", "with -y", "in a script", "no service stays down"],
)
def test_a_drain_at_a_prompt_asks_first_if_a_service_would_stay_down(
    pyswarm: Any,
    manager: LiveManager,
    monkeypatch: pytest.MonkeyPatch,
    has_volume: bool,
    flags: tuple[str, ...],
    is_typed: bool,
    answer: str,
    is_asked: bool,
):
    assert manager.snapshot.cluster is not None
    manager.write(Update(replace(manager.snapshot.cluster, format=FORMAT)))
    create(pyswarm, manager, 1, *(["--mount", "source=data,target=/data"] if has_volume else []))
    (node_id,) = where(manager)
    monkeypatch.setattr("pyswarm.cli.commands.nodes.update.is_typed_at_shell", lambda: is_typed)
    monkeypatch.setattr("pyswarm.cli.commands.confirmation.has_terminal", lambda: True)

    result = pyswarm.run("node", "update", "--availability", "drain", *flags, node_id, input=f"{answer}\n")

    node = manager.snapshot.node(node_id)
    assert node is not None
    goes_on = answer == "y" or not is_asked
    assert ("Continue?" in result.err) is is_asked
    assert (result.status == 0, node.spec.availability is Availability.DRAIN) == (goes_on, goes_on)
    assert result.err.count("service web stays down") == has_volume
