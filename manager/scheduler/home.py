"""Volume-aware placement: which node has a task's data, and whether the task waits for it (pure but for the
`NodeTable`).

A volume is a directory on one node, unless its driver or options let other nodes reach the same data; such volumes do
not count here (`codec/volume_options.py`). A task that went elsewhere would find an empty or stale volume: a database
would start from scratch, and its users would see none of their data. So the task returns to the node where its slot
last ran with these volumes, however loaded that is. If the node does not take it (it is lost, drained or full, or the
constraints exclude it) the task waits, unless its service has the volume policy `empty`, in which case it starts
elsewhere.

Jobs and services of one replica also follow data that other services wrote (`volume_locations.py`).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import nsmallest
from typing import NamedTuple

from pyswarm.manager.scheduler.company import Company
from pyswarm.manager.scheduler.filters import READY, is_ready, refusal
from pyswarm.manager.scheduler.node_info import NodeInfo, holds_resources
from pyswarm.manager.scheduler.nodes import NodeTable
from pyswarm.manager.scheduler.volume_locations import Evidence, VolumeLocations, data_node, has_run, local_volumes
from pyswarm.manager.store.formats import SINCE
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.tasks.placement import is_lost, satisfies
from pyswarm.proto.codec.mount_claims import (
    Claim,
    Writer,
    claims_of,
    has_exclusive_mount,
    has_writable_mount,
    slot_values,
)
from pyswarm.proto.codec.volume_options import stays_on_its_node
from pyswarm.proto.model.objects import Revision, Service, Task, VolumeHome
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec
from pyswarm.proto.model.states import Availability, TaskState, VolumePolicy

WAY_OUT = "with --volume-policy empty it starts without them"

NAMES_MAX = 3
"""Nodes that a message lists by name."""


class Home(NamedTuple):
    """Where a slot's data is; `last` is the task that had it, while it is known."""

    node_id: str
    name: str = ""
    last: Task | None = None


class Destination(NamedTuple):
    """The nodes on which a slot finds its data; without any, it may go anywhere.

    Unless `is_required`, they are only preferred. `split` has the nodes of each volume if no node has them all.
    """

    homes: tuple[Home, ...] = ()
    is_required: bool = True
    split: Mapping[str, Mapping[str, str]] | None = None


def keeps_data(template: TaskSpec) -> bool:
    """Whether tasks leave data on their node for those after them: a volume without a name goes with its container."""
    mounts = template.container_spec.mounts  # most have none, and the scheduler asks for each group of tasks
    return bool(mounts) and any(map(stays_on_its_node, mounts))


def volumes_of(template: TaskSpec) -> frozenset[str]:
    """Return the names of the volumes in which tasks leave data."""
    return frozenset([mount.source for mount in template.container_spec.mounts if stays_on_its_node(mount)])


def _waits(seen: Snapshot, service: Service | None) -> bool:
    """Whether tasks of a service with volumes wait for their data. They do so only once all managers support volume
    policies.
    """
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


def scheduling_turn(seen: Snapshot, revision: Revision, task: Task) -> int:
    """Return when tasks with mounts are placed among those of equal priority: lower numbers first.

    A slot gets its exclusive volume back before another task can take it, and a service that writes a volume is placed
    before the jobs and readers that follow it.
    """
    template, service = revision.task_template, seen.service(revision.service_id)
    if task.attempt and has_exclusive_mount(template):
        return -2
    if not keeps_data(template):
        return 0 if task.node_id else 1
    is_owner = service is not None and not service.spec.mode.is_job and has_writable_mount(template)
    return -1 if is_owner else 0


def home_id(service_name: str, slot: int) -> str:
    """Return the id of a slot's volume location record, which a service of the same name finds again."""
    return f"{service_name}.{slot}"


def ran_last(seen: Snapshot, service_id: str, volumes: frozenset[str]) -> Mapping[int, Task]:
    """Return each slot's newest task that ran with one of the volumes. A task that never ran has left no data."""
    had: dict[str, bool] = {}
    found: dict[int, Task] = {}
    for task in seen.tasks_of_service(service_id):
        if not has_run(task):
            continue
        if (with_them := had.get(task.revision_id)) is None:
            revision = seen.revision_of(task)
            with_them = revision is None or not volumes.isdisjoint(volumes_of(revision.task_template))
            had[task.revision_id] = with_them
        if with_them:
            found[task.slot] = task
    return found


def settled_by_mounts(
    seen: Snapshot, tasks: Sequence[Task], revision: Revision, table: NodeTable, company: Company | None, now: float
) -> Iterator[tuple[Task, str, str]]:
    """Yield each task that goes to its data with that node, and each that must wait with "" and the reason.

    All others may go to any node. The decisions are booked.
    """
    template, service = revision.task_template, seen.service(revision.service_id)
    locations = table.writers.locations(seen)
    has_data = keeps_data(template) and not tasks[0].node_id
    before = ran_last(seen, revision.service_id, volumes_of(template)) if has_data else {}
    is_exclusive = company is not None and company.exclusive is not None
    is_single = service is not None and follows_other_services(service.spec)
    common = () if is_single else claims_of(template.container_spec.mounts, slot_values(revision.service_name))
    shared_keys = {claim.key for claim in common}
    open_slots: set[int | str] = set()
    for task in tasks:
        placed: tuple[Task, str, str] | None = None
        slot = task.slot or task.node_id
        if (blocker := table.writers.blocker(seen, task, revision, shared_keys)) is not None:
            placed = task, "", _waits_for_writer(seen, *blocker)
        elif is_exclusive and slot in open_slots:
            # Overlapping runs of a job. The first is not booked yet, so the table cannot know that it writes.
            placed = task, "", "waits for the earlier task of its slot, which has the same exclusive mount"
        elif has_data:
            destination = destination_of(locations, service, revision, task.slot, before.get(task.slot))
            placed = _place_with_data(seen, task, revision, destination, table, company, now)
        if placed is None:
            open_slots.add(slot)
        else:
            yield placed
        if (is_exclusive or placed is not None) and not table.is_booked(task.id):
            table.writers.wait(task, revision)


def awaited_homes_of(seen: Snapshot, task: Task, locations: VolumeLocations) -> tuple[Home, ...]:
    """Return where the data is for which a task without a node waits; nothing when it may go anywhere."""
    revision, service = seen.revision_of(task), seen.service(task.service_id)
    if revision is None or task.node_id or not stays_with_its_data(seen, service):
        return ()
    last = ran_last(seen, task.service_id, volumes_of(revision.task_template)).get(task.slot)
    destination = destination_of(locations, service, revision, task.slot, last)
    return destination.homes if destination.is_required else ()


def destination_of(
    locations: VolumeLocations, service: Service | None, revision: Revision, slot: int, last: Task | None
) -> Destination:
    """Return where a slot's next task finds its data; `last` is the slot's task from `ran_last`."""
    snapshot, template = locations.snapshot, revision.task_template
    own = _home_of(snapshot, revision, slot, last)
    at_home = Destination((own,) if own is not None else ())
    volumes = local_volumes(template, revision.service_name, slot)
    if service is None or not follows_other_services(service.spec):
        return at_home
    is_job = service.spec.mode.is_job
    if own is not None and not is_job and any(volumes.values()):
        return at_home
    known = {volume: location for volume in volumes if (location := locations.of(volume)) is not None}
    written = {volume: each for volume, each in known.items() if each.evidence > Evidence.READER}
    if not known or (not written and own is not None):
        return at_home
    node_names = [location.node_names for location in (written or known).values()]
    common = {id: name for id, name in node_names[0].items() if all(id in names for names in node_names[1:])}
    if own is not None and own.node_id in common:
        return at_home
    candidates = common or {id: name for names in node_names for id, name in names.items()}
    homes = [Home(id, name) for id, name in sorted(candidates.items())]
    if not common and is_job and written:
        return Destination(tuple(homes), split={volume: each.node_names for volume, each in written.items()})
    nodes = {home: node for home in homes if (node := snapshot.node(home.node_id)) is not None}
    allowed = [home for home, node in nodes.items() if satisfies(node, template.placement.constraints)]
    if allowed or (not nodes and (is_job or own is None)):
        return Destination(tuple(allowed or homes), is_required=bool(written))
    # The constraints exclude every node with data. A service was put elsewhere on purpose, as two databases with one
    # volume name are; so was a job that has run elsewhere before. A new job must not succeed on an empty volume.
    return Destination(tuple(nodes)) if is_job and own is None and written else at_home


def follows_other_services(spec: ServiceSpec) -> bool:
    """Whether tasks are placed with data that other services wrote."""
    replicated = spec.mode.replicated
    return spec.mode.replicated_job is not None or (replicated is not None and replicated.replicas == 1)


def locations_text(split: Mapping[str, Mapping[str, str]]) -> str:
    return ", ".join(f"{volume} on {name_list(names.values())}" for volume, names in split.items())


def name_list(names: Collection[str]) -> str:
    first = nsmallest(NAMES_MAX, names)
    return " and ".join(first) + (f" and {len(names) - len(first)} more" if len(names) > len(first) else "")


def _place_with_data(
    seen: Snapshot,
    task: Task,
    revision: Revision,
    destination: Destination,
    table: NodeTable,
    company: Company | None,
    now: float,
) -> tuple[Task, str, str] | None:
    """Book the task on a node with its data, or return why it waits. Return None if it may go to any node."""
    waits = destination.is_required and _waits(seen, seen.service(revision.service_id))
    homes = destination.homes
    if not homes or (not waits and homes[0].last is not None and homes[0].last.move is not None):
        return None
    if destination.split and waits:
        return task, "", f"no node has all of its volumes ({locations_text(destination.split)}); {WAY_OUT}"
    reasons = [_why_not(seen, task, home, table.infos.get(home.node_id), revision, table, company) for home in homes]
    usable = [table.infos[home.node_id] for home, why_not in zip(homes, reasons, strict=True) if not why_not]
    if usable:
        info = min(
            usable, key=lambda each: (each.node.id in table.impaired, each.rank(revision.service_id, revision.id, now))
        )
        table.book(task, info, revision)
        if company is not None:
            company.took(info)
        return task, info.node.id, ""
    if not waits:
        return None
    name, first = homes[0].name or homes[0].node_id, table.infos.get(homes[0].node_id)
    if first is not None and is_ready(first) and company is not None and (refused := company.mount_refusal(first)):
        return task, "", f"waits for node {name}, which has its volumes: {refused}"
    return task, "", f"waits for node {name}, which has its volumes and {reasons[0]}; {WAY_OUT}"


def _waits_for_writer(seen: Snapshot, holder: Writer, claim: Claim) -> str:
    node = seen.node(holder.node_id)
    name = holder.node_id if node is None else node.spec.name or node.description.hostname or node.id
    storage = f"exclusive {claim.label}" if claim.is_exclusive else claim.label
    if is_lost(node):
        return (
            f"waits for {storage}: service {holder.service} may still write it on node {name}, which is down; "
            f"once that machine is off for good, run `pyswarm node rm --force {name}`"
        )
    doing = "is still stopping" if holder.is_stopping else "has it mounted for writing"
    return f"waits for {storage}: a task of service {holder.service} on node {name} {doing}"


def _home_of(seen: Snapshot, revision: Revision, slot: int, last: Task | None) -> Home | None:
    remembered = seen.find(VolumeHome, home_id(revision.service_name, slot))
    if last is not None:
        node_id = last.node_id
    elif remembered is not None and not volumes_of(revision.task_template).isdisjoint(remembered.volumes):
        node_id = remembered.node_id
    else:
        return None
    if (node := data_node(seen, node_id)) is not None:
        return Home(node.id, node.spec.name or node.description.hostname, last if node.id == node_id else None)
    return Home(node_id, remembered.hostname if remembered is not None and remembered.node_id == node_id else "", last)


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
        # The old task is stopping and the new one starts only afterwards, so it can use the old one's capacity.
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
