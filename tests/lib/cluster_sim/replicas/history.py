"""Run a seed of the replica scenario with each history limit, and require the same decisions at the same times.

Every field of every record that is written is compared, apart from Raft indexes and the clearing away of history.

The reaper's writes must therefore delay nothing, or they would decide races. So commits and decisions take no time
here, and nodes fetch their assignments at fixed ticks. scenario.py alone tests the races.
"""

import asyncio
import math
import re
from collections.abc import Callable
from functools import partial
from itertools import zip_longest
from typing import TypeVar
from unittest.mock import patch

import msgspec
from lib.cluster_sim.invariants import InvariantBroken
from lib.cluster_sim.replicas.disks import DiskAgent
from lib.cluster_sim.replicas.scenario import HISTORY_LIMITS, ReplicaSimulation
from lib.cluster_sim.simulation import Broken, Report, simulate
from lib.raft.single_node import SingleNodeConsensus

from pyswarm.manager.core.dispatcher.serving.assigner import Assigner
from pyswarm.manager.core.leader import loop
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit, Event
from pyswarm.proto.errors import NotLeader
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState

T = TypeVar("T")

TICK_SECONDS = 0.0317
CONTEXT_LINES = 6
WRITES_MAX = 3000

_RAFT_INDEX = re.compile(r'(index |"index":"|"version":)\d+')


def compare_history_limits(seed: int) -> Report:
    """Raises Broken."""
    # The leader takes services in the order of their size, and pauses after a number of tasks, dead ones included.
    with patch.object(Snapshot, "count_of_service", _count_wanted), patch.object(loop, "TASKS_PER_YIELD", math.inf):
        unlimited, *others = (simulate(seed, partial(LockstepSimulation, limit=limit)) for limit in HISTORY_LIMITS)

    for limit, report in zip(HISTORY_LIMITS[1:], others, strict=True):
        for number, (expected, actual) in enumerate(zip_longest(unlimited.decisions, report.decisions)):
            if expected != actual:
                context = unlimited.decisions[:number][-CONTEXT_LINES:]
                why = InvariantBroken(f"the history limit {limit} changes a decision")
                raise Broken(seed, why, [*context, f"unlimited: {expected}", f"limit {limit:3}: {actual}"])

    unlimited.checks["checked: a write is the same with every history limit"] = len(unlimited.decisions)
    unlimited.decisions.clear()
    return unlimited


class _InstantConsensus(SingleNodeConsensus):
    async def _require_leader(self) -> None:
        if self.applied_index > WRITES_MAX:
            raise InvariantBroken("the managers never stop writing")
        if not self.leadership.is_leader:
            raise NotLeader(leader="")


class _TickingAgent(DiskAgent):
    async def _receive(self) -> None:
        """The wait for the tick is the latency."""

    async def _wait_for_assignments(self, assigner: Assigner) -> None:
        await super()._wait_for_assignments(assigner)
        event_loop, tick = asyncio.get_running_loop(), asyncio.Event()
        phase = int(self.node_id[1:]) / 7  # timers that are due together fire in no particular order
        number = math.floor(event_loop.time() / TICK_SECONDS - phase) + 1
        event_loop.call_at((number + phase) * TICK_SECONDS, tick.set)
        await tick.wait()


class LockstepSimulation(ReplicaSimulation):
    agent_kind = _TickingAgent

    def __init__(self, seed: int, *, limit: int) -> None:
        super().__init__(seed)
        self.consensus = _InstantConsensus(self.store)
        self.writer = self._new_writer()
        self.history_limit = limit

    async def _decide_in_thread(self, decide: Callable[[], T], *, tasks: int) -> T:
        return decide()

    def _committed(self, commit: Commit) -> None:
        super()._committed(commit)
        for event in sorted(commit.events, key=lambda event: event.object.id):  # a commit is atomic
            if event.kind != "cluster" and not _clears_history(event):
                record = _RAFT_INDEX.sub(r"\g<1>0", msgspec.json.encode(event.object).decode())
                self.report.decisions.append(f"{self.clock.now():.6f} {event.action} {record}")


def _clears_history(event: Event) -> bool:
    """Whether a revision is deleted, or a task that has ended and is not wanted is removed or loses its files."""
    if not isinstance(event.object, Task):
        return event.kind == "revision" and event.action == "delete"

    before = event.old if isinstance(event.old, Task) else event.object
    is_on_node = TaskState.ASSIGNED <= before.state <= TaskState.RUNNING
    is_removed = event.action == "delete" or event.object.desired_state is TaskState.REMOVE
    is_settled = event.object.files_fate != before.files_fate
    return (is_removed or is_settled) and not before.is_wanted and not is_on_node


def _count_wanted(snapshot: Snapshot, service_id: str) -> int:
    return sum(task.is_wanted for task in snapshot.tasks_of_service(service_id))
