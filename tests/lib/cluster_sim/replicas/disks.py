"""What each simulated disk holds, and the rule that no replica starts on missing or older data.

A container writes to its volumes and host folders as soon as it starts, and again whenever the scenario says so. Writes
are numbered, and no disk ever loses one.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from itertools import count
from typing import Any

from lib.cluster_sim.agent import AgentTask, SimAgent
from lib.cluster_sim.replicas.model import (
    Replica,
    Verdicts,
    name_of,
    placed_tasks,
    replica_of,
    tasks_of,
    template_of,
    written_tasks,
)
from msgspec.structs import replace

from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import HostFolder, Service, Task
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import Mount, ReplicatedMode
from pyswarm.proto.model.states import FolderState, MountType, TaskState, VolumePolicy

SLOT = "{{.Task.Slot}}"

FOLDER_POLL_SECONDS = 1.0


class DiskAgent(SimAgent):
    """Creates volumes with their container, and checks host folders before it starts one, as a real node does."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.disk: dict[str, set[int]] = {}
        """The writes in each volume and host folder."""
        self.lost_volumes: set[str] = set()
        """Volumes that the managers required before they existed. A real node would refuse to create them."""

    def _create_container(self, held: AgentTask) -> None:
        super()._create_container(held)
        for mount in _mounts(held):
            name = _source(mount, held.assigned.task)
            if mount.type is MountType.VOLUME and name not in self.disk:
                need = self.needs.get(("volume", name))
                if need is not None and isinstance(need.content, RequiredVolume):
                    self.lost_volumes.add(name)
                self.disk[name] = set()

    async def _prepare_start(self, held: AgentTask) -> None:
        await super()._prepare_start(held)
        while not held.must_stop and (folder := self._lacked_folder(held)):
            state, service = self._folder_state(folder.path).name.lower(), held.assigned.revision.service_name
            reason = ReasonCode.HOST_FOLDER.of(path=folder.path, state=state, node=self.node_id, service=service)
            self._reports[held.assigned.task.id] = replace(held.report, message=str(reason), reason=reason)
            self._reported.set()
            await asyncio.sleep(FOLDER_POLL_SECONDS)

        if not held.must_stop:
            held.folders = held.assigned.task.required_folders
            for folder in held.folders:
                self.disk.setdefault(folder.path, set())

    def _report(self, task_id: str, held: AgentTask, state: TaskState) -> None:
        held.folders = tuple(replace(folder, state=self._folder_state(folder.path)) for folder in held.folders)
        super()._report(task_id, held, state)

    def _lacked_folder(self, held: AgentTask) -> HostFolder | None:
        required = held.assigned.task.required_folders
        return next((folder for folder in required if self._folder_state(folder.path) < folder.state), None)

    def _folder_state(self, path: str) -> FolderState:
        if path not in self.disk:
            return FolderState.MISSING
        return FolderState.FILLED if self.disk[path] else FolderState.EMPTY


class DiskModel:
    def __init__(self, agents: Mapping[str, DiskAgent], verdicts: Verdicts) -> None:
        self._agents, self._verdicts = agents, verdicts
        self._numbers = count(1)
        self._last_writes: defaultdict[str, dict[int, int]] = defaultdict(dict)
        """By volume and slot. A write of a service's only replica makes those of its former replicas obsolete."""
        self._used: defaultdict[Replica, set[str]] = defaultdict(set)
        """The volumes that each replica has written since its slot was added."""
        self._last_nodes: dict[tuple[str, int], str] = {}
        """By volume and slot."""
        self._placed_alone: dict[str, bool] = {}
        """By task: whether its service had one replica when it was placed."""

    def committed(self, commit: Commit) -> None:
        snapshot = commit.snapshot
        for _, task in written_tasks(commit):
            if task.desired_state is TaskState.REMOVE and not tasks_of(snapshot, replica_of(task)):
                self._used.pop(replica_of(task), None)
        for task in placed_tasks(commit):
            self._placed_alone[task.id] = _has_one_replica(snapshot.service(task.service_id))

    def started(self, agent: DiskAgent, held: AgentTask, snapshot: Snapshot) -> None:
        task = held.assigned.task
        for mount in _mounts(held):
            name = _source(mount, task)
            self._verdicts.check("no volume counts as lost", name not in agent.lost_volumes, f"{name}, {agent.node_id}")
            self._check_data(agent, task, name, snapshot)
        self._write(agent, held, snapshot)

    def write_everywhere(self, snapshot: Snapshot) -> None:
        for agent in self._agents.values():
            for held in agent.tasks.values():
                if held.is_running:
                    self._write(agent, held, snapshot)

    def nodes_for(self, snapshot: Snapshot, task: Task) -> set[str]:
        """Return the nodes on which a task would find its data."""
        node_ids, service = set(self._agents), snapshot.service(task.service_id)
        if service is None or service.spec.volume_policy is VolumePolicy.EMPTY:
            return node_ids
        for mount in template_of(snapshot, task).container_spec.mounts:
            if writes := self._expected_writes(snapshot, task, _source(mount, task)):
                node_ids &= self._nodes_with(_source(mount, task), writes)
        return node_ids

    def former_nodes(self, snapshot: Snapshot, task: Task) -> set[str]:
        """Return the nodes on which the slot wrote last, unless the task needs a copy that is not there."""
        keys = ((_source(mount, task), task.slot) for mount in template_of(snapshot, task).container_spec.mounts)
        return {self._last_nodes[key] for key in keys if key in self._last_nodes} & self.nodes_for(snapshot, task)

    def _check_data(self, agent: DiskAgent, task: Task, name: str, snapshot: Snapshot) -> None:
        writes, service = self._expected_writes(snapshot, task, name), snapshot.service(task.service_id)
        if not writes or service is None:
            return

        node_ids = self._nodes_with(name, writes)
        if agent.node_id not in node_ids and service.spec.volume_policy is VolumePolicy.EMPTY:
            self._verdicts.excuse("a start without the data, with the volume policy `empty`")
            return

        copy = "an older" if agent.disk.get(name) else "an empty"
        violation = f"{name_of(snapshot, task)} starts on {copy} {name} on {agent.node_id}, not on {sorted(node_ids)}"
        self._verdicts.check("a replica finds its data", agent.node_id in node_ids, violation)

    def _expected_writes(self, snapshot: Snapshot, task: Task, name: str) -> set[int]:
        """Return the writes of which the task must find one. An additional replica may begin a copy of its own."""
        is_alone = self._placed_alone.get(task.id, _has_one_replica(snapshot.service(task.service_id)))
        by_slot = self._last_writes[name]
        is_returning = name in self._used[replica_of(task)] and task.slot in by_slot
        if is_alone and not is_returning:
            return set(by_slot.values())
        return {by_slot[task.slot]} if task.slot in by_slot else set()

    def _nodes_with(self, name: str, writes: set[int]) -> set[str]:
        return {id for id, agent in self._agents.items() if not writes.isdisjoint(agent.disk.get(name, ()))}

    def _write(self, agent: DiskAgent, held: AgentTask, snapshot: Snapshot) -> None:
        task = held.assigned.task
        service = snapshot.service(task.service_id)
        slots = {other.slot for other in snapshot.tasks_of_service(task.service_id) if not other.state.is_terminal}
        for mount in _mounts(held):
            name, number = _source(mount, task), next(self._numbers)
            agent.disk.setdefault(name, set()).add(number)
            if not task.slot:
                continue  # a global service's replica cannot change its node

            if _has_one_replica(service) and slots == {task.slot}:
                self._last_writes[name].clear()
            self._last_writes[name][task.slot] = number
            self._last_nodes[name, task.slot] = agent.node_id
            self._used[replica_of(task)].add(name)


def _has_one_replica(service: Service | None) -> bool:
    return service is not None and service.spec.mode.replicated == ReplicatedMode(1)


def _mounts(held: AgentTask) -> tuple[Mount, ...]:
    return held.assigned.revision.task_template.container_spec.mounts


def _source(mount: Mount, task: Task) -> str:
    return mount.source.replace(SLOT, str(task.slot))
