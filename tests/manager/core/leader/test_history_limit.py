"""The running leader applies a new history limit at once, because ended tasks take up disk space."""

import asyncio

from lib.managers.features import FEATURES
from lib.monitoring.notifier_cluster import LoopClock
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.states import TaskState


@on_a_virtual_clock
async def test_a_lower_limit_deletes_the_ended_tasks_of_a_service_that_does_not_change() -> None:
    store, clock, entropy, web = Store(), LoopClock(), SeededEntropy(1), a_service("web")
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=clock, entropy=entropy)
    running = a_task("running", service=web, node="n1", slot=1, state=TaskState.RUNNING)
    status = replace(running.status, state=TaskState.SHUTDOWN)
    ended = [replace(running, id=id, status=status, desired_state=TaskState.SHUTDOWN) for id in "abc"]
    objects = a_cluster(), a_node("n1"), web, a_revision(web), *ended, running
    await writer.write([Create(replace(each, version=0)) for each in objects])
    parts = {"store": store, "writer": writer, "clock": clock, "entropy": entropy, "consensus": consensus}
    leading = asyncio.create_task(lead(failure_log=FailureLog(clock), hooks=FEATURES, **parts))
    await elapse(60)
    assert store.view.count("task") == 4

    cluster = store.view.cluster
    await writer.write([Update(replace(cluster, spec=replace(cluster.spec, task_history_retention_limit=1)))])
    await elapse(1)

    assert store.view.count("task") == 2
    leading.cancel()
