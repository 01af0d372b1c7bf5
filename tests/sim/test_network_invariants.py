"""The checker of simulated networks detects each kind of invariant violation."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from lib.cluster_sim.agent import AgentTask
from lib.cluster_sim.invariants import InvariantBroken
from lib.cluster_sim.network_invariants import NetworkChecker
from lib.network.expected_views import a_peer_node, a_service_on, an_overlay, expected_views
from lib.specs.builders import a_cluster, a_revision, a_task
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import AssignedTask
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.network.model.views import Views

WEB = a_service_on("web", "net")
TASK = replace(a_task(service=WEB, node="n1"), addresses=("10.0.0.2",))
SNAPSHOT = Snapshot.of(a_cluster(), a_peer_node(1), an_overlay(), WEB, a_revision(WEB), TASK, version=1)


@dataclass
class Node:
    """The part of an agent that the checker reads."""

    tasks: dict[str, AgentTask]
    views: Views = field(default_factory=lambda: expected_views(SNAPSHOT, "n1"))
    node_id: str = "n1"

    def has_session_since(self, timestamp: float) -> bool:
        return True


def running(*tasks: Task) -> tuple[NetworkChecker, Any]:
    node: Any = Node({task.id: AgentTask(AssignedTask(task, a_revision(WEB)), is_running=True) for task in tasks})
    return NetworkChecker({"n1": node}), node


def test_detects_an_address_held_by_two_containers() -> None:
    checker, node = running(TASK, replace(TASK, id="other"))
    with pytest.raises(InvariantBroken, match="two owners"):
        checker.started(node, node.tasks[TASK.id], SNAPSHOT)


def test_detects_a_node_that_does_not_know_its_network() -> None:
    checker, node = running(TASK)
    checker.started(node, node.tasks[TASK.id], SNAPSHOT)
    assert not checker.stale_views(SNAPSHOT)
    node.views = Views()
    assert "n1" in checker.stale_views(SNAPSHOT)
    with pytest.raises(InvariantBroken, match="does not know"):
        checker.started(node, node.tasks[TASK.id], SNAPSHOT)


def test_detects_a_task_stopped_while_it_still_gets_connections() -> None:
    checker, node = running(TASK)
    later, events = SNAPSHOT.step([Update(replace(TASK, desired_state=TaskState.SHUTDOWN))], version=2)
    checker.committed(Commit(2, events, later), now=0.0)
    with pytest.raises(InvariantBroken, match="sends it connections"):
        checker.stop_requested(node.tasks[TASK.id], now=0.1)
