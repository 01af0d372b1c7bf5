"""Choose nodes for the tasks of one revision, and book them (pure except for the `NodeTable`).

Each step wraps the next:

1. `place_group_with_addresses` gives a task no node while one of its networks is full (allocator/addresses.py).
2. `place_group` gives no task the room that is kept for another slot (kept_rooms.py).
3. `place_batch` sends tasks to their data, images or files, and places the rest by the service's strategy: on the least
   loaded nodes (least_loaded.py), spread over node labels (spread.py), or binpacked (binpack.py).

schedule.py turns the results into changes.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.core.scheduler.binpack import place_packed
from pyswarm.manager.core.scheduler.filters import explain, is_ready, passes_fixed_filters, refusal
from pyswarm.manager.core.scheduler.group import PlacementGroup, PlacementResult
from pyswarm.manager.core.scheduler.least_loaded import place_least_loaded
from pyswarm.manager.core.scheduler.mounts.cluster_placement import place_on_cluster_volumes
from pyswarm.manager.core.scheduler.mounts.placement import place_by_mounts
from pyswarm.manager.core.scheduler.prefetch import place_prefetched
from pyswarm.manager.core.scheduler.refusals import Refusals
from pyswarm.manager.core.scheduler.slot_addresses import address_wait
from pyswarm.manager.core.scheduler.spread import place_spread
from pyswarm.manager.core.tasks.cluster_restarts import files_awaited_until
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.rooms import room_of
from pyswarm.manager.core.volumes.inventories import awaited_nodes, has_unreported_nodes, inventory_wait
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import PlacementStrategy


def place_group_with_addresses(
    tasks: Sequence[Task], group: PlacementGroup, refusals: Refusals
) -> Iterator[PlacementResult]:
    """Like `place_group`, but places only as many tasks as their networks have free addresses for.

    The caller must allocate each placed task's addresses before it takes the next result.
    """
    networks = group.revision.task_template.networks
    if all(task.identity is None for task in tasks):
        yield from _place_with_pool_addresses(tasks, networks, group, refusals)
        return

    by_own_network_ids: defaultdict[frozenset[str], list[Task]] = defaultdict(list)
    for task in tasks:
        own = task.identity.addresses if task.identity is not None else {}
        if reason := address_wait(group.snapshot, task):
            yield task, "", reason
        else:
            by_own_network_ids[frozenset(own)].append(task)
    for own_ids, members in by_own_network_ids.items():
        pool_networks = [network for network in networks if network.network_id not in own_ids]
        yield from _place_with_pool_addresses(members, pool_networks, group, refusals)


def _place_with_pool_addresses(
    tasks: Sequence[Task], networks: Sequence[NetworkReference], group: PlacementGroup, refusals: Refusals
) -> Iterator[PlacementResult]:
    """`networks` are those on which the tasks have no address of their own."""
    if not networks:
        yield from place_group(tasks, group, refusals)
        return

    addresses = group.table.addresses
    start = 0
    batch_size = len(tasks)
    while start < len(tasks):
        wanted = min(batch_size, len(tasks) - start)
        batch_size, scarcest = addresses.available(group.snapshot, networks, wanted)
        if not batch_size:
            reason = addresses.enqueue(group.snapshot, scarcest, tasks[start:])
            yield from [(task, "", reason) for task in tasks[start:]]
            return

        # A task that gets no node leaves its addresses for the next batch.
        yield from place_group(tasks[start : start + batch_size], group, refusals)
        start += batch_size


def place_group(
    tasks: Sequence[Task], group: PlacementGroup, refusals: Refusals, *, own_pool_nodes: int | None = None
) -> Iterable[PlacementResult]:
    """Place the tasks, book each placement in the table, and return the result for each task."""
    table = group.table
    if not table.rooms.slots:
        return place_batch(tasks, group, refusals, own_pool_nodes=own_pool_nodes)

    results: list[PlacementResult] = []
    for claimants in _claimant_batches(tasks, group):
        with table.claiming_rooms(claimants):
            # They have more room than other tasks, so they share no refusals with those.
            results += place_batch(claimants, group, Refusals(table), own_pool_nodes=own_pool_nodes)
    if others := _undecided(tasks, results):
        with table.claiming_rooms(()):
            results += place_batch(others, group, refusals, own_pool_nodes=own_pool_nodes)
    return results


def _claimant_batches(tasks: Sequence[Task], group: PlacementGroup) -> list[list[Task]]:
    """Return the tasks that have room kept on a suitable node, in batches that may share their rooms.

    Those whose room is large enough are one batch, since each of them gets a room. Any other could take another's.
    """
    table = group.table
    needed = room_of(group.revision)

    with_enough_room: list[Task] = []
    with_some_room: list[Task] = []
    for task in tasks:
        rooms = [(table.infos[id], room) for id, room in table.rooms.kept_for(task).items() if id in table.infos]
        large_enough = (info for info, room in rooms if not needed - room)
        if any(passes_fixed_filters(info, group.revision) for info in large_enough):
            with_enough_room.append(task)
        elif any(is_ready(info) for info, _ in rooms):
            with_some_room.append(task)

    batches = [with_enough_room] if with_enough_room else []
    return batches + [[task] for task in with_some_room]


def place_batch(
    tasks: Sequence[Task], group: PlacementGroup, refusals: Refusals, *, own_pool_nodes: int | None = None
) -> Iterable[PlacementResult]:
    """Place and book the tasks. Each step decides about some of them, and leaves the others to the next."""
    template = group.revision.task_template
    decided: list[PlacementResult] = []

    if has_unreported_nodes(group.snapshot):
        decided += _wait_for_inventories(tasks, group)
        tasks = _undecided(tasks, decided)

    if tasks and mounts_of(template):
        if has_cluster_mount(template):
            return [*decided, *place_on_cluster_volumes(tasks, group)]
        decided += place_by_mounts(tasks, group)
        tasks = _undecided(tasks, decided)

    prefetched = [task for task in tasks if task.prefetch is not None]
    if prefetched:
        decided += place_prefetched(prefetched, group)
        tasks = _undecided(tasks, decided)

    with_files = [task for task in tasks if task.earlier and task.earlier.files_node_id and not task.node_id]
    if with_files:
        decided += _place_with_files(with_files, group)
        tasks = _undecided(tasks, decided)

    if not tasks:
        return decided
    if tasks[0].node_id:
        return [*decided, *_place_bound_tasks(tasks, group)]
    return decided + _place_by_strategy(tasks, group, refusals, own_pool_nodes)


def _place_by_strategy(
    tasks: Sequence[Task], group: PlacementGroup, refusals: Refusals, own_pool_nodes: int | None
) -> list[PlacementResult]:
    """Place tasks that may go to any node. A rejection is computed once for all tasks with the same requirements."""
    revision = group.revision
    if reason := refusals.cached_reason(revision, group.affinity_filter):
        return [(task, "", reason) for task in tasks]

    placement = revision.task_template.placement
    if placement.strategy is PlacementStrategy.BINPACK:
        results = place_packed(tasks, group)
    elif placement.preferences:
        results = place_spread(tasks, group)
    else:
        results = place_least_loaded(tasks, group, own_pool_nodes)

    # Each strategy stops at the first task that fits nowhere.
    if unplaced := tasks[len(results) :]:
        reason = refusals.record_refusal(revision, group.affinity_filter)
        results += [(task, "", reason) for task in unplaced]
    return results


def _undecided(tasks: Sequence[Task], results: Sequence[PlacementResult]) -> list[Task]:
    decided_ids = {task.id for task, _, _ in results}
    return [task for task in tasks if task.id not in decided_ids]


def _wait_for_inventories(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    locations = group.table.writers.locations(group.snapshot)
    for task in tasks:
        if nodes := awaited_nodes(locations, task, group.revision):
            group.table.writers.wait(task, group.revision)
            yield task, "", inventory_wait(nodes, group.revision.service_name)


def _place_with_files(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    """Yield the tasks that can return to the node with their files. Others wait only after a cluster's restart."""
    for task in tasks:
        node_id = earlier_of(task).files_node_id
        info = group.table.infos.get(node_id)
        failures = (failure for failure in task.node_failures if failure.node_id == node_id)
        cannot_start_there = any(failure.is_failed_start for failure in failures)
        if info is not None and not cannot_start_there and not refusal(info, group.revision, group.affinity_filter):
            yield group.book(task, info)
        elif (deadline := files_awaited_until(group.snapshot, task, now=group.now)) is not None:
            group.table.retry_times[task.id] = deadline
            node = name_of_node(group.snapshot, node_id)
            yield task, "", f"waits briefly for node {node}, which has its files, because the cluster has restarted"


def _place_bound_tasks(tasks: Sequence[Task], group: PlacementGroup) -> Iterator[PlacementResult]:
    for task in tasks:
        if (info := group.table.infos.get(task.node_id)) is None:
            yield task, "", explain(Counter({"its node was removed": 1}))
        elif reason := refusal(info, group.revision, group.affinity_filter, is_bound_to_node=True):
            yield task, "", explain(Counter({reason: 1}))
        else:
            yield group.book(task, info)
