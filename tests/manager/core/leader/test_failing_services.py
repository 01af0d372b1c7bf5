"""A service that the orchestrator, the scheduler or the autoscaler cannot handle does not block the others."""

import asyncio
from typing import Any

import pytest
from lib.managers.features import FEATURES, create_service
from lib.monitoring.notifier_cluster import LoopClock
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_network, a_node, a_service_spec, with_overlay
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.manager.core.leader import loop, scheduler_loop
from pyswarm.manager.core.leader.failures import FORGET_SECONDS, FailureLog
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.autoscaling import loop as autoscaling
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.spec import Autoscale
from pyswarm.proto.model.states import TaskState

PLANNERS = {
    "orchestrator": (loop, "reconcile"),
    "scheduler": (scheduler_loop, "schedule"),
    "autoscaling": (autoscaling, "decide_scale"),
}


class NoUsage:
    async def mean_usage(self, service_id: str) -> dict[str, Any]:
        return {}


@pytest.mark.parametrize("feature", PLANNERS)
@on_a_virtual_clock
async def test_the_others_run_and_the_service_recovers_without_a_write(
    monkeypatch: pytest.MonkeyPatch, feature: str
) -> None:
    """The node and the network have room for the two tasks only, so whatever a failed decision keeps is missed."""
    planner = getattr(*PLANNERS[feature])

    def faulty(snapshot: Any, subject: Any, *others: Any, **options: Any) -> Any:
        result = planner(snapshot, subject, *others, **options)
        if "bad" in ([task.service_id for task in subject] if isinstance(subject, list) else [subject.id]):
            raise KeyError("bug")
        return result

    def placed() -> set[str]:
        return {task.service_id for task in store.view.tasks() if task.state is TaskState.ASSIGNED}

    monkeypatch.setattr(*PLANNERS[feature], faulty)
    store, clock, entropy = Store(), LoopClock(), SeededEntropy(1)
    consensus, log = SingleNodeConsensus(store), FailureLog(clock)
    writer = Writer(consensus, store, clock=clock, entropy=entropy)
    objects = a_cluster(), with_overlay(a_node("n1"), 1), a_network(subnet="10.0.0.0/28")
    await writer.write([Create(replace(each, version=0)) for each in objects])
    for name in ("bad", "good"):
        spec = a_service_spec(name, reserve_cpus=1.5, networks=("net",))
        spec = replace(spec, autoscale=Autoscale(1, 2, nano_cpus=10**8))
        await writer.update(lambda view, spec=spec: create_service(view, spec, new_id=lambda: spec.name))
    parts: dict[str, Any] = {"store": store, "writer": writer, "clock": clock}
    autoscaler = autoscaling.Autoscaler({}, usage=NoUsage(), **parts)
    extra_loops = [Loop("autoscaling", autoscaler.run)]
    leading = asyncio.create_task(
        lead(entropy=entropy, consensus=consensus, failure_log=log, extra_loops=extra_loops, **parts, hooks=FEATURES)
    )
    await elapse(3 * FORGET_SECONDS)
    assert "good" in placed() & autoscaler.statuses.keys()
    assert [(failure.feature, failure.work.id) for failure in log.current(store.view)] == [(feature, "bad")]
    monkeypatch.undo()
    await elapse(FORGET_SECONDS + 15)
    assert (placed(), log.current(store.view)) == ({"bad", "good"}, [])
    leading.cancel()
