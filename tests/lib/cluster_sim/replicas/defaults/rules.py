"""What a user expects of data and of jobs, checked whenever a container starts.

The rules read only the simulated nodes and what the user has asked for, so they hold across a restore of the managers.
"""

import asyncio
from collections.abc import Mapping
from itertools import count
from typing import NamedTuple

from lib.cluster_sim.agent import AgentTask
from lib.cluster_sim.replicas.defaults.agent import StorageAgent
from lib.cluster_sim.replicas.defaults.applications import LOCAL_FOLDER
from lib.cluster_sim.replicas.model import Verdicts

FINDS_DATA = "a replica starts with all that it has written"
ONE_WRITER = "storage has one writer"
RUNS_WHEN_DUE = "a job runs only when it is due, and once"
ONE_COPY = "a job has one running copy"

RULES = (FINDS_DATA, ONE_WRITER, RUNS_WHEN_DUE, ONE_COPY)


class _Write(NamedTuple):
    number: int
    storage: str
    node_id: str


class DataRules:
    """A container writes as soon as it starts, and no disk ever loses a write."""

    def __init__(self, agents: Mapping[str, StorageAgent], verdicts: Verdicts) -> None:
        self._agents, self._verdicts = agents, verdicts
        self._numbers = count(1)
        self._last_writes: dict[str, _Write] = {}
        """By replica."""
        self._untraceable: set[str] = set()
        """Replicas that may begin a second copy of their folder, which nothing tells from the first."""

    def started(self, agent: StorageAgent, held: AgentTask) -> None:
        storage = agent.storage_of(held)
        assert storage is not None, "every application that is no job has data"
        replica, name = _replica_name(held), agent.containers[held.assigned.task.id].storage
        place = f"{name} on {agent.node_id}"

        writers = [node.node_id for node in self._agents.values() for _ in node.writers_of(storage)]
        self._verdicts.check(ONE_WRITER, len(writers) == 1, f"{replica} writes {name} from {writers}")
        self._verdicts.check("no volume counts as lost", name not in agent.lost_volumes, place)
        if (last := self._last_writes.get(replica)) is not None:
            violation = f"{replica} gets {place}, not {last.storage} on {last.node_id}"
            if last.number not in storage and replica in self._untraceable:
                self._verdicts.excuse("another copy of a host folder that no container showed at a restore")
            else:
                self._verdicts.check(FINDS_DATA, last.number in storage, violation)

        write = self._last_writes[replica] = _Write(next(self._numbers), name, agent.node_id)
        storage.add(write.number)

    def restored(self) -> None:
        """A node can list its volumes, but knows a host folder only from a container that has run with it."""
        for replica, write in self._last_writes.items():
            if write.storage == LOCAL_FOLDER and not self._agents[write.node_id].has_started_container():
                self._untraceable.add(replica)


class JobRules:
    """For one job. A run that fails or is stopped may be tried again; one that has done its work may not."""

    def __init__(self, agents: Mapping[str, StorageAgent], verdicts: Verdicts, *, runs_every_minute: bool) -> None:
        self._agents, self._verdicts, self._runs_every_minute = agents, verdicts, runs_every_minute
        self._requested_at = 0.0
        self._done_until = _now()
        """A run makes up for all that was due before its task was created."""

    def requested(self) -> None:
        self._requested_at = _now()

    def started(self, agent: StorageAgent, held: AgentTask) -> None:
        name = held.assigned.revision.service_name
        scheduled_at = _now() // 60 * 60 if self._runs_every_minute else 0.0
        is_due = max(scheduled_at, self._requested_at) > self._done_until
        self._verdicts.check(RUNS_WHEN_DUE, is_due, f"{name} starts on {agent.node_id}, and no run is due")

        copies = [node.node_id for node in self._agents.values() for task in node.tasks.values() if task.is_running]
        self._verdicts.check(ONE_COPY, len(copies) == 1, f"{name} runs on {copies}")

    def completed(self, held: AgentTask) -> None:
        self._done_until = max(self._done_until, held.assigned.task.created_at)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _replica_name(held: AgentTask) -> str:
    return f"{held.assigned.revision.service_name}.{held.assigned.task.slot}"
