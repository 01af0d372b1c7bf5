"""Which node has the data of a task, and whether the task waits for that node (pure but for the `NodeTable`).

A volume is a directory of one node, unless its driver or options have other nodes reach the same data: those volumes do
not count here (`codec/volume_options.py`). A task that went elsewhere would find an empty one, or one that was left
there long ago: a database would begin anew, and its users would see nothing of theirs. So it goes back to the node
where its slot ran last with these volumes, however full that is beside others. When the node does not take it (it is
lost, drained or full, or the constraints exclude it) the task waits, unless its service can do without: with the volume
policy `empty` it starts elsewhere then.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from pyswarm.manager.scheduler.company import Company
from pyswarm.manager.scheduler.filters import READY, refusal
from pyswarm.manager.scheduler.node_info import NodeInfo, holds_resources
from pyswarm.manager.scheduler.nodes import NodeTable
from pyswarm.manager.store.formats import SINCE
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.volume_options import stays_on_its_node
from pyswarm.proto.model.objects import Revision, Service, Task, VolumeHome
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import Availability, TaskState, VolumePolicy

WAY_OUT = "with --volume-policy empty it starts without them"


class Home(NamedTuple):
    """Where a slot's data is; `last` is the task that had it, while it is known."""

    node_id: str
    name: str = ""
    last: Task | None = None


def keeps_data(template: TaskSpec) -> bool:
    """Whether tasks leave data on their node for those after them: a volume without a name goes with its container."""
    mounts = template.container_spec.mounts  # most have none, and the scheduler asks for each group of tasks
    return bool(mounts) and any(map(stays_on_its_node, mounts))


def volumes_of(template: TaskSpec) -> frozenset[str]:
    """Return the names of the volumes in which tasks leave data."""
    return frozenset([mount.source for mount in template.container_spec.mounts if stays_on_its_node(mount)])


def _waits(seen: Snapshot, service: Service | None) -> bool:
    """Whether tasks of a service with volumes wait for their data: not before all managers know how to end that."""
    is_known = seen.cluster is None or seen.cluster.format >= SINCE["ServiceSpec.volume_policy"]
    return is_known and (service is None or service.spec.volume_policy is not VolumePolicy.EMPTY)


def stays_with_its_data(seen: Snapshot, service: Service | None) -> bool:
    """Whether tasks of a service wait for the node that has their volumes. Those of a global one have no other."""
    return (
        service is not None
        and _waits(seen, service)
        and not service.spec.mode.is_per_node
        and keeps_data(service.spec.task_template)
    )


def home_id(service_name: str, slot: int) -> str:
    """Return the id of what is remembered of a slot's data: a service of the same name finds it again."""
    return f"{service_name}.{slot}"


def ran_last(seen: Snapshot, service_id: str, volumes: frozenset[str]) -> Mapping[int, Task]:
    """Return the newest task of each slot that ran with one of the volumes: one that never did has left nothing."""
    had: dict[str, bool] = {}
    found: dict[int, Task] = {}
    for task in seen.tasks_of_service(service_id):
        if not task.node_id or not (task.status.running_at or task.state is TaskState.RUNNING):
            continue
        if (with_them := had.get(task.revision_id)) is None:
            revision = seen.revision_of(task)
            with_them = revision is None or not volumes.isdisjoint(volumes_of(revision.task_template))
            had[task.revision_id] = with_them
        if with_them:
            found[task.slot] = task
    return found


def settled_by_data(
    seen: Snapshot, tasks: Sequence[Task], revision: Revision, table: NodeTable, company: Company | None
) -> Iterator[tuple[Task, str, str]]:
    """Yield each task that returns to its data with its node, and each that waits for that with "" and the reason.

    All others may go to any node. The decisions are booked.
    """
    volumes = volumes_of(revision.task_template)
    waits = _waits(seen, seen.service(revision.service_id))
    before = ran_last(seen, revision.service_id, volumes)
    for task in tasks:
        home = _home_of(seen, task, revision, before.get(task.slot), volumes)
        if home is None or (not waits and home.last is not None and home.last.move is not None):
            continue
        info = table.infos.get(home.node_id)
        why_not = _why_not(seen, task, home, info, revision, table, company)
        if info is not None and not why_not:
            table.book(task, info, revision)
            if company is not None:
                company.took(info)
            yield task, home.node_id, ""
        elif waits:
            name = home.name if info is None else info.node.spec.name or info.node.description.hostname
            yield task, "", f"waits for node {name or home.node_id}, which has its volumes and {why_not}; {WAY_OUT}"


def awaited_home(seen: Snapshot, task: Task) -> Home | None:
    """Return where the data is for which a task waits that has no node; None when it may go anywhere."""
    revision = seen.revision_of(task)
    if revision is None or task.node_id or not stays_with_its_data(seen, seen.service(task.service_id)):
        return None
    volumes = volumes_of(revision.task_template)
    last = ran_last(seen, task.service_id, volumes).get(task.slot)
    return _home_of(seen, task, revision, last, volumes)


def _home_of(seen: Snapshot, task: Task, revision: Revision, last: Task | None, volumes: frozenset[str]) -> Home | None:
    remembered = seen.find(VolumeHome, home_id(revision.service_name, task.slot))
    if last is not None:
        is_same = remembered is not None and remembered.node_id == last.node_id
        return Home(last.node_id, remembered.hostname if remembered is not None and is_same else "", last)
    if remembered is None or volumes.isdisjoint(remembered.volumes):
        return None
    return Home(remembered.node_id, remembered.hostname)


def _why_not(
    seen: Snapshot,
    task: Task,
    home: Home,
    info: NodeInfo | None,
    revision: Revision,
    table: NodeTable,
    company: Company | None,
) -> str:
    """Return why a task cannot be where its data is, "" when it can."""
    if info is None:
        return "was removed from the cluster"
    last = home.last
    leaving = last is not None and holds_resources(last) and not last.is_wanted
    old = seen.revision_of(last) if last is not None and leaving else None
    if last is None or old is None:
        why_not = refusal(info, revision, company, is_tied=True)
    else:
        # It was told to stop, and the new one starts only then: in the room that it leaves.
        table.lift(last, old)
        why_not = refusal(info, revision, company, is_tied=True)
        table.put_back(last, old)
    if not why_not and leaving and task.desired_state >= TaskState.RUNNING:
        # It was given up with its node, and may run on there: never two at once with the same data.
        return "still stops the task before it"
    if why_not != READY[0]:
        return f"does not take it ({why_not})" if why_not else ""
    if info.node.spec.availability is not Availability.ACTIVE:
        return "is drained" if info.node.spec.availability is Availability.DRAIN else "is paused"
    return f"is {info.node.status.state.name.lower()}"
