"""The checker of simulated networks detects each kind of invariant violation."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from lib.builders import a_cluster, a_revision, a_task
from lib.cluster_sim.agent import Held
from lib.cluster_sim.judge import InvariantBroken
from lib.cluster_sim.network_judge import NetworkJudge
from lib.network_news import a_peer_node, a_service_on, an_overlay, views_due
from msgspec.structs import replace

from pyswarm.manager.dispatcher.assignments import Assigned
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.network.views import Views

WEB = a_service_on("web", "net")
TASK = replace(a_task(service=WEB, node="n1"), addresses=("10.0.0.2",))
SEEN = Snapshot.of(a_cluster(), a_peer_node(1), an_overlay(), WEB, a_revision(WEB), TASK, version=1)


@dataclass
class Node:
    """The part of an agent that the checker reads."""

    tasks: dict[str, Held]
    views: Views = field(default_factory=lambda: views_due(SEEN, "n1"))
    node_id: str = "n1"

    def has_session_since(self, moment: float) -> bool:
        return True


def running(*tasks: Task) -> tuple[NetworkJudge, Any]:
    node: Any = Node({task.id: Held(Assigned(task, a_revision(WEB)), is_running=True) for task in tasks})
    return NetworkJudge({"n1": node}), node


def test_an_address_that_two_containers_have() -> None:
    judge, node = running(TASK, replace(TASK, id="other"))
    with pytest.raises(InvariantBroken, match="two owners"):
        judge.started(node, node.tasks[TASK.id], SEEN)


def test_a_node_that_does_not_know_its_network() -> None:
    judge, node = running(TASK)
    judge.started(node, node.tasks[TASK.id], SEEN)
    assert not judge.what_is_untold(SEEN)
    node.views = Views()
    assert "n1" in judge.what_is_untold(SEEN)
    with pytest.raises(InvariantBroken, match="does not know"):
        judge.started(node, node.tasks[TASK.id], SEEN)


def test_a_task_that_is_told_to_stop_while_it_gets_connections() -> None:
    judge, node = running(TASK)
    later, events = SEEN.step([Update(replace(TASK, desired_state=TaskState.SHUTDOWN))], version=2)
    judge.committed(Commit(2, events, later), now=0.0)
    with pytest.raises(InvariantBroken, match="sends it connections"):
        judge.told_to_stop(node.tasks[TASK.id], now=0.1)
