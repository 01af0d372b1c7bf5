"""Remedies for tasks that wait for the node that has their volumes (pure).

These tasks cannot run on any other node, so what other nodes would need is not reported.
"""

from collections.abc import Iterable
from itertools import islice

from pyswarm.manager.explain.verdicts import NodeGroup, node_groups, node_name, remedies
from pyswarm.manager.scheduler.home import Home, awaited_homes_of
from pyswarm.manager.scheduler.volume_locations import VolumeLocations, reattach_command
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Task

TASKS_MAX = 20
"""How many tasks of a service are examined. The others seldom wait for a different reason."""


def awaited_homes(seen: Snapshot, tasks: Iterable[Task]) -> tuple[Home, ...]:
    """Return the nodes that `tasks` wait for because their data is there."""
    asked, locations = islice(tasks, TASKS_MAX), VolumeLocations(seen)
    found = {home.node_id: home for task in asked for home in awaited_homes_of(seen, task, locations)}
    return tuple(found[id] for id in sorted(found))


def home_groups(seen: Snapshot, revision: Revision, homes: Iterable[Home]) -> tuple[NodeGroup, ...]:
    """Return the filters' verdicts on these nodes only."""
    names = {node_name(node) for home in homes if (node := seen.node(home.node_id)) is not None}
    groups = [NodeGroup(tuple(n for n in g.nodes if n in names), g.verdicts) for g in node_groups(seen, revision)]
    return tuple(group for group in groups if group.nodes)


def data_remedies(seen: Snapshot, revision: Revision, homes: Iterable[Home]) -> tuple[str, ...]:
    """Return how the tasks get to their data, and how they start without it."""
    service = revision.service_name
    found = [
        f"If node {home.name or home.node_id} has joined again, or its volumes were copied, say where they are: "
        f"`{reattach_command(home.node_id, 'NODE')}`."
        for home in homes
        if seen.node(home.node_id) is None
    ]
    for group in home_groups(seen, revision, homes):
        found += remedies(seen, revision, (group,))
    found.append(
        "If it can do without the data that is there, it starts elsewhere with empty volumes: "
        f"`pyswarm service update --volume-policy empty {service}`."
    )
    return tuple(dict.fromkeys(found))
