"""Resume a session: omit the assignments that the agent already has (pure).

Every item is sent with a digest of its content, and an agent that reconnects returns the digests. The leader needs no
history to compare them, so a resumed session is correct under any leader, even one that was restored from a backup.
Networks and the mesh are compared in sent_networks.py.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import AssignedTask, AssignmentDiff, Dependency
from pyswarm.proto.codec.digests import digest_of, item_key, status_digest
from pyswarm.proto.model.objects import Config, Secret, TaskStatus

NETWORK_KINDS = ("network", "mesh")

_NO_STATUS = TaskStatus()


def digests_of(changed: AssignmentDiff) -> dict[str, int]:
    """Return the digest of each task and dependency that `changed` assigns, by `item_key`."""
    digests = {item_key("task", assigned.task.id): _task_digest(assigned) for assigned in changed.update}
    for dependency in changed.needs:
        digests[item_key(dependency.kind, dependency.id)] = _dependency_digest(dependency)
    return digests


def without_unchanged(complete: AssignmentDiff, agent_digests: Mapping[str, int]) -> AssignmentDiff:
    """Return the difference that gives the `complete` set to an agent that holds the items with these digests."""
    digests = digests_of(complete)
    unchanged = {key for key, digest in digests.items() if agent_digests.get(key) == digest}
    removed = [key.partition("/")[::2] for key in sorted(agent_digests.keys() - digests.keys())]
    return AssignmentDiff(
        update=tuple([assigned for assigned in complete.update if item_key("task", assigned.task.id) not in unchanged]),
        remove=tuple([id for kind, id in removed if kind == "task"]),
        needs=tuple([dep for dep in complete.needs if item_key(dep.kind, dep.id) not in unchanged]),
        remove_needs=tuple([(kind, id) for kind, id in removed if kind != "task" and kind not in NETWORK_KINDS]),
    )


def stored_statuses(tasks: Iterable[AssignedTask]) -> tuple[int, ...]:
    """Return the digests of the tasks' statuses. The agent reports only the statuses that are not among them."""
    return tuple([status_digest(assigned.task.id, assigned.task.status) for assigned in tasks])


def _task_digest(assigned: AssignedTask) -> int:
    """Hash an assignment. Of the status, it covers only whether the task has ended, since agents skip such tasks."""
    task, revision = assigned.task, assigned.revision
    decided = replace(task, version=0, updated_at=0.0, status=_NO_STATUS)
    shared = revision.task_template, revision.ports, revision.service_name, assigned.metadata_access
    return digest_of((decided, task.state.is_terminal, *shared))


def _dependency_digest(dependency: Dependency) -> int:
    if isinstance(dependency.content, Secret | Config):
        return digest_of((dependency.id, dependency.content.created_at))  # its data is immutable, and may be large
    return digest_of(dependency.content)
