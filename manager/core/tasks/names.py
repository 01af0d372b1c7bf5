"""The names under which messages show a task, its service and its node (pure)."""

from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Task


def task_name(snapshot: Snapshot, task: Task) -> str:
    return f"{service_name_of(snapshot, task)}.{task.slot or task.node_id}"


def service_name_of(snapshot: Snapshot, task: Task) -> str:
    service, revision = snapshot.service(task.service_id), snapshot.revision_of(task)
    return service.spec.name if service else revision.service_name if revision else task.service_id


def name_of_node(snapshot: Snapshot, node_id: str) -> str:
    node = snapshot.node(node_id)
    return node_id if node is None else node_name(node)
