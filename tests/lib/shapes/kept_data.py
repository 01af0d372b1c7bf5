"""Shapes for the decisions about what a replica keeps."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import AssignedTask, AssignmentDiff, Assignments, with_final_updates
from pyswarm.manager.core.orchestrator.named_volumes import add_mounts
from pyswarm.manager.core.tasks.cluster_restarts import files_awaited_until
from pyswarm.manager.core.tasks.conditions import may_run
from pyswarm.proto.model.attempts import EarlierAttempts
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.states import NodeState, TaskState


@shape(with_final_updates, "the deleted tasks of many single replicas")
def _(size: int) -> Work:
    services = [a_service(f"s{n:06}") for n in range(size)]
    deleted = [replace(a_task(service.id, service=service, node="n1"), sets_files_aside=True) for service in services]
    sent = {task.id: AssignedTask(task, a_revision(service)) for task, service in zip(deleted, services, strict=True)}
    snapshot = snapshot_of(services, map(a_revision, services))
    return partial(with_final_updates, snapshot, Assignments(sent), AssignmentDiff((), tuple(sent)))


@shape(add_mounts, "a service with many revisions")
def _(size: int) -> Work:
    service = a_service("db")
    revisions = (a_revision(replace(service, spec_version=version)) for version in range(1, size + 1))
    return partial(add_mounts, snapshot_of([service], revisions), service, [ReplicaVolume("main", "/data", "db-data")])


@shape(files_awaited_until, "many nodes that are on their way back")
def _(size: int) -> Work:
    places = [
        replace(node, status=replace(node.status, changed_at=NOW)) for node in nodes(size, state=NodeState.UNKNOWN)
    ]
    source = a_task("old", node=places[0], state=TaskState.FAILED)
    task = replace(a_task("new"), earlier=EarlierAttempts(files_task_id=source.id, files_node_id=source.node_id))
    return partial(files_awaited_until, snapshot_of(places, [source]), task, now=NOW)


@shape(may_run, "each task of a large service")
def _(size: int) -> Work:
    places = nodes_for(size)
    tasks = replicas(a_service(replicas=size), size, places)
    snapshot = snapshot_of(places, tasks)
    return lambda: [may_run(task, snapshot.node(task.node_id)) for task in tasks]
