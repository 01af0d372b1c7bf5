"""Tell which containers of a project have exited, and with which status (pure)."""

from collections.abc import Container, Iterable, Mapping
from operator import itemgetter

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.project_containers import current_task, exit_code, replica_name, replicas_of
from pyswarm.common.rules.tasks.restart_tracker import tracker_of
from pyswarm.common.rules.tasks.task_ends import exit_of
from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.attempts import TaskExit
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import NodeState, TaskState


class ContainerExit(Struct, frozen=True, kw_only=True):
    """`key` is the service's name in the file, and `name` the container's, such as `web-1`.

    `was_stopped` means that the program did not end by itself. `cause` is what the status alone does not tell.
    """

    task_id: str
    key: str
    name: str
    code: int
    was_stopped: bool = False
    cause: str = ""

    def __str__(self) -> str:
        return f"{self.name} exited with code {self.code}" + (f": {self.cause}" if self.cause else "")


def exits_of(members: Iterable[Member], tasks: TaskList, *, ignored_ids: Container[str] = ()) -> list[ContainerExit]:
    """Return the exits of the members' main containers, oldest first.

    A short history loses a restarted task at once, so its exit is also read from its successor.
    """
    mains = {member.row.service.id: member for member in members if is_main_container(member)}
    exits: dict[str, tuple[float, ContainerExit]] = {}
    for task in (task for task in tasks.tasks if task.service_id in mains):
        member = mains[task.service_id]
        own_exit = replace(exit_of(task), cause=task_error(task)) if _has_exited(task, member) else None
        for exit in (tracker_of(task).last_exit, own_exit):
            if exit is not None and exit.task_id not in ignored_ids:
                exits[exit.task_id] = exit.ended_at, _container_exit(member.key, replica_name(task, tasks), exit)
    return [exit for _, exit in sorted(exits.values(), key=itemgetter(0))]


def restarted_ids(tasks: Iterable[Task]) -> set[str]:
    """Return the tasks whose exits these remember. The history may no longer have them."""
    return {exit.task_id for task in tasks if (exit := tracker_of(task).last_exit) is not None}


def superseded_ids(members: Iterable[Member], tasks: TaskList) -> set[str]:
    """Return the tasks that no longer stand for their replica."""
    histories = (history for member in members for history in replicas_of(tasks, member.row.service.id).values())
    ended_ids = {task.id for task in tasks.tasks if not task.is_live} | restarted_ids(tasks.tasks)
    return ended_ids - {current_task(history).id for history in histories}


def has_pending_exit(member: Member, tasks: TaskList, exits: Mapping[str, ContainerExit]) -> bool:
    """Whether a replica is still to exit. `exits` are by name. Raises FailedPrecondition if one never will."""
    service = member.row.service
    histories = replicas_of(tasks, service.id).values()

    remedy = f"See `pyswarm why {service.spec.name}`."
    if service.hold is not None and service.hold.remedy:
        raise FailedPrecondition(f"service {member.key} cannot start: it {service.hold.why}", remedy=remedy)
    if not histories and not member.row.desired:
        raise FailedPrecondition(f'service "{member.key}" has no container to wait for', remedy=remedy)

    up_ids = {node.id for node in tasks.nodes.values() if node.status.state is not NodeState.DOWN}

    def may_still_exit(task: Task) -> bool:
        return task.is_wanted or (task.node_id in up_ids and not task.state.is_terminal)

    pending = [history for history in histories if f"{member.key}-{replica_name(history[0], tasks)}" not in exits]
    for history in pending:
        if not any(may_still_exit(task) for task in history):
            problem = f"a container of {member.key} has no exit status: {history[-1].stop_why}"
            raise FailedPrecondition(problem, remedy=remedy)

    # A job creates its tasks a few at a time.
    has_failed = any(exit.code for exit in exits.values() if exit.key == member.key)
    is_job_active = service.spec.mode.is_job and service.job_status.is_active and not (has_failed or service.is_stopped)
    return bool(pending) or not histories or is_job_active


def is_main_container(member: Member) -> bool:
    """The others are sidecars, which their node restarts without reporting an exit."""
    return member.container in ("", container_names(member.row.spec.task_template)[0])


def has_started(task: Task) -> bool:
    """A task that is stopped during its restart delay has a container too, which has never run."""
    if task.state is TaskState.SHUTDOWN:
        return bool(task.status.running_at or exit_code(task))
    return task.state in (TaskState.STARTING, TaskState.RUNNING, TaskState.COMPLETE, TaskState.FAILED)


def _has_exited(task: Task, member: Member) -> bool:
    """A task that is moved, or whose node was at fault, is replaced: that is not the end of its program."""
    if task.state is TaskState.SHUTDOWN:
        return member.row.service.is_stopped and has_started(task)
    return task.state in (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED) and not task.status.node_condition


def _container_exit(key: str, replica: str, exit: TaskExit) -> ContainerExit:
    code = exit.exit_code or int(exit.state.is_failure)
    cause = "" if exit.state is TaskState.COMPLETE else exit.cause
    return ContainerExit(
        task_id=exit.task_id,
        key=key,
        name=f"{key}-{replica}",
        code=code,
        was_stopped=exit.state is TaskState.SHUTDOWN,
        cause=cause.removesuffix(f"task: non-zero exit ({code})").removesuffix(": "),
    )
