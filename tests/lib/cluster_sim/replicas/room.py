"""Which replica has which memory, host ports and devices, and the rules that it keeps them.

A replica has its room from its first placement until it leaves the node: it is placed elsewhere, scaled away, stopped
or given up, its node is drained, or its next task cannot run there. A node's outage is not among these.
"""

from collections import Counter, defaultdict

from lib.cluster_sim.replicas.disks import DiskModel
from lib.cluster_sim.replicas.model import (
    Replica,
    Verdicts,
    is_open,
    name_of,
    placed_tasks,
    replica_of,
    tasks_of,
    template_of,
    written_tasks,
)

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.states import Availability, TaskState

Room = Counter[str]


class RoomModel:
    def __init__(self, disks: DiskModel, verdicts: Verdicts) -> None:
        self._disks, self._verdicts = disks, verdicts
        self._held: dict[Replica, tuple[str, Room]] = {}
        """The node and the room of each replica's last task that was placed."""
        self._promised: set[str] = set()
        """The pending replacements for which a running task was stopped."""

    def committed(self, commit: Commit) -> None:
        snapshot, placed = commit.snapshot, list(placed_tasks(commit))
        for service_id in {task.service_id for _, task in written_tasks(commit)}:
            self._note_placements(snapshot, service_id)
        self._release(commit)

        for task in placed:
            self._check_placement(snapshot, task)
        for old, task in written_tasks(commit):
            if old is not None and old.is_live and old.state is TaskState.RUNNING and not task.is_wanted:
                self._check_stop(snapshot, task)

    def nodes_with_room(self, snapshot: Snapshot, task: Task) -> list[str]:
        """Return the nodes that could run a task once the other tasks of its slot have stopped."""
        node_ids = []
        for node_id in sorted(self._allowed_nodes(snapshot, task)):
            usage = self._kept_on(node_id) | _used_on(snapshot, node_id)
            usage[replica_of(task)] = _room_of(snapshot, task)
            if not _excess(snapshot, node_id, usage):
                node_ids.append(node_id)
        return node_ids

    def _note_placements(self, snapshot: Snapshot, service_id: str) -> None:
        for task in filter(_is_placed, snapshot.tasks_of_service(service_id)):
            self._held[replica_of(task)] = task.node_id, _room_of(snapshot, task)

    def _release(self, commit: Commit) -> None:
        snapshot = commit.snapshot
        service_ids = {event.object.service_id if isinstance(event.object, Task) else "" for event in commit.events}
        for replica, (node_id, room) in list(self._held.items()):
            if service_ids.isdisjoint((replica.service_id, "")):
                continue
            tasks = tasks_of(snapshot, replica)
            if any(map(_is_placed, tasks)):
                continue

            if self._has_left(snapshot, tasks, node_id):
                del self._held[replica]
            elif tasks[-1].is_live:
                self._held[replica] = node_id, room & _room_of(snapshot, tasks[-1])

    def _has_left(self, snapshot: Snapshot, tasks: list[Task], node_id: str) -> bool:
        service = snapshot.service(tasks[-1].service_id) if tasks else None
        node = snapshot.node(node_id)
        if service is None or service.is_stopped or node is None or node.spec.availability is Availability.DRAIN:
            return True
        if service.spec.mode.is_job:
            return True

        wanted = [task for task in tasks if task.is_wanted]
        if not wanted:
            return bool(service.spec.task_template.restart_policy.max_attempts)
        return not any(node_id in self._allowed_nodes(snapshot, task) for task in wanted)

    def _allowed_nodes(self, snapshot: Snapshot, task: Task) -> set[str]:
        node_ids = self._disks.nodes_for(snapshot, task) if task.slot else {task.node_id}
        for constraint in template_of(snapshot, task).placement.constraints:
            node_ids &= {constraint.removeprefix("node.id==")}
        return node_ids

    def _kept_on(self, node_id: str) -> dict[Replica, Room]:
        return {replica: room for replica, (id, room) in self._held.items() if id == node_id}

    def _check_placement(self, snapshot: Snapshot, task: Task) -> None:
        node_id, used = task.node_id, _used_on(snapshot, task.node_id)
        placement = f"{name_of(snapshot, task)} on {node_id}"
        self._verdicts.check("no node is overbooked", not _excess(snapshot, node_id, used), placement)

        kept = self._kept_on(node_id)
        if absent := sorted(f"{replica.service_id[:6]}.{replica.slot}" for replica in kept.keys() - used.keys()):
            taken = _excess(snapshot, node_id, kept | used) & _room_of(snapshot, task)
            self._verdicts.check("a replica keeps its room", not taken, f"{placement} takes {list(taken)} of {absent}")

        for id in sorted(self._promised):
            replacement = snapshot.task(id)
            if replacement is None or not replacement.is_live or _is_placed(replacement):
                self._promised.remove(id)
            elif replica_of(replacement) in self._held:
                violation = f"{placement} leaves none for {name_of(snapshot, replacement)}"
                fits = bool(self.nodes_with_room(snapshot, replacement))
                self._verdicts.check("a replacement keeps its room", fits, violation)

    def _check_stop(self, snapshot: Snapshot, stopped: Task) -> None:
        if snapshot.service(stopped.service_id) is None:
            return  # nothing replaces the tasks of a removed service, although they may end in separate commits
        live = [task for task in tasks_of(snapshot, replica_of(stopped)) if task.is_live]
        if not live or any(map(_is_placed, live)) or not is_open(snapshot.node(stopped.node_id)):
            return
        if live[-1].spec_version == stopped.spec_version:
            return

        fits = bool(self.nodes_with_room(snapshot, live[-1]))
        if not fits and live[-1].job_iteration != stopped.job_iteration:
            self._verdicts.excuse("a job's update ends its run, although the next run fits nowhere")
            return

        violation = f"{name_of(snapshot, stopped)} stops for {live[-1].id[:6]}, which fits on no node"
        self._verdicts.check("a task stops only for one that fits", fits, violation)
        if fits:
            self._promised.add(live[-1].id)


def _is_placed(task: Task) -> bool:
    return task.is_live and task.state >= TaskState.ASSIGNED


def _used_on(snapshot: Snapshot, node_id: str) -> dict[Replica, Room]:
    usage: defaultdict[Replica, Room] = defaultdict(Counter)
    for task in filter(_is_placed, snapshot.tasks_of_node(node_id)):
        usage[replica_of(task)].update(_room_of(snapshot, task))
    return dict(usage)


def _excess(snapshot: Snapshot, node_id: str, usage: dict[Replica, Room]) -> Room:
    node = snapshot.node(node_id)
    assert node is not None
    return sum(usage.values(), Room()) - _room(node.description.resources, ports=1)


def _room_of(snapshot: Snapshot, task: Task) -> Room:
    revision = snapshot.revision_of(task)
    assert revision is not None
    return _room(revision.task_template.resources.reservations, ports=len(revision.ports))


def _room(resources: Resources, *, ports: int) -> Room:
    """The scenario has one host port, and one device on each node."""
    return Counter(memory=resources.memory_bytes, device=len(resources.generic), port=ports)
