"""Shapes for the dashboard's reads on the leader, and for its parser of log lines."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes_for, replicas, shape
from lib.specs.builders import a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.dashboard.log_lines import segments_of
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.overview.changes import select
from pyswarm.manager.api.overview.counts import TaskCounter
from pyswarm.manager.api.overview.task_pages import task_page
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.overview_pb2 import ListTaskPageRequest


def _one_large_service(size: int) -> Snapshot:
    service, nodes = a_service(replicas=size), nodes_for(size)
    return Snapshot.of(service, a_revision(service), *nodes, *replicas(service, size, nodes))


@shape(select, "every node and task has changed")
def _(size: int) -> Work:
    snapshot = _one_large_service(size)
    events = [Event("update", "node", node, node) for node in snapshot.nodes()]
    events += [Event("update", "task", task, task) for task in snapshot.tasks()]
    return partial(select, snapshot, events, UNRESTRICTED, all_counts=False)


@shape(TaskCounter, "all nodes and one large service")
def _(size: int) -> Work:
    snapshot = _one_large_service(size)
    counter = TaskCounter(snapshot, UNRESTRICTED, now=NOW)
    return lambda: [
        *(counter.of_node(node.id) for node in snapshot.nodes()),
        *map(counter.of_service, snapshot.services()),
    ]


@shape(task_page, "the last page of one large service")
def _(size: int) -> Work:
    return partial(task_page, _one_large_service(size), UNRESTRICTED, ListTaskPageRequest(offset=size - 5, limit=5))


@shape(TaskCounter.restarts_among, "every slot of one large service has crashed")
def _(size: int) -> Work:
    failed = [a_task(f"old{slot}", slot=slot + 1, state=TaskState.FAILED, since=NOW) for slot in range(size)]
    live = [replace(a_task(f"new{slot}", slot=slot + 1), attempt=1) for slot in range(size)]
    snapshot = Snapshot.of(a_service(replicas=size), *failed, *live)
    return partial(TaskCounter(snapshot, UNRESTRICTED, now=NOW).restarts_among, live)


@shape(segments_of, "escape sequences that never end")
def _(size: int) -> Work:
    return partial(segments_of, b"\x1b]a\x1b[1;" * (size // 2))
