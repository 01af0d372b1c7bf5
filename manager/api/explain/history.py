"""The history of an object, step by step, each with its store index, timestamp and cause (pure).

It is built from the commits that a manager still has in memory. Older history comes from the object alone: a task
stores why it was created and why it must stop.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct

from pyswarm.manager.api.explain.conditions import condition_changes
from pyswarm.manager.core.tasks.replica_count import change_text
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Node, Scale, Service, Task, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import TaskState

Commits = Sequence[tuple[int, tuple[Event, ...]]]
"""Store versions with their events, oldest first."""


class HistoryStep(Struct, frozen=True):
    """One change to an object: `what` happened, at which store index and time (seconds since the epoch), and why."""

    index: int
    at: float
    what: str
    cause: str = ""


def history_of(subject: Object, commits: Commits, node_names: Mapping[str, str]) -> tuple[HistoryStep, ...]:
    """Return the steps of one object, oldest first. `node_names` are the nodes' display names, by id."""
    return histories_of([subject], commits, node_names)[subject.id]


def histories_of(
    subjects: Iterable[Object], commits: Commits, node_names: Mapping[str, str]
) -> dict[str, tuple[HistoryStep, ...]]:
    """Return the steps of each object by its id, in one pass over the commits."""
    by_id = {subject.id: subject for subject in subjects}
    steps: dict[str, list[HistoryStep]] = {id: [] for id in by_id}
    created_ids: set[str] = set()
    for version, events in commits:
        for event in events:
            subject = by_id.get(event.object.id)
            if subject is not None and type(event.object) is type(subject):
                if event.action == "create":
                    created_ids.add(subject.id)
                steps[subject.id] += _steps(version, event, node_names)
            elif subject and isinstance(scale := event.object, Scale) and scale.reason and event.action != "delete":
                steps[subject.id].append(HistoryStep(version, scale.updated_at, f"autoscaled {change_text(scale)}"))
    for id in by_id.keys() - created_ids:
        steps[id] = [*_steps_from_object(by_id[id], steps[id]), *steps[id]]
    return {id: tuple(object_steps) for id, object_steps in steps.items()}


def _steps(version: int, event: Event, node_names: Mapping[str, str]) -> Iterator[HistoryStep]:
    new, old = event.object, event.old
    if event.action == "delete":
        yield HistoryStep(version, new.updated_at, "forgotten" if isinstance(new, Task) else "removed")
    elif isinstance(new, Task):
        yield from _task_steps(version, new, old if isinstance(old, Task) else None, node_names)
    elif isinstance(new, Node):
        yield from _node_steps(version, new, old if isinstance(old, Node) else None)
    elif isinstance(new, Service):
        yield from _service_steps(version, new, old if isinstance(old, Service) else None)


def _task_steps(version: int, new: Task, old: Task | None, node_names: Mapping[str, str]) -> Iterator[HistoryStep]:
    at = new.updated_at or new.created_at
    if old is None:
        yield HistoryStep(version, new.created_at, f"created (desired state: {enum_text(new.desired_state)})", new.why)
        return
    if old.desired_state != new.desired_state:
        # A prepared replacement is now allowed to start. That is not a stop, so there is no stop reason.
        cause = new.stop_why if new.desired_state > TaskState.COMPLETE else "it is due to start"
        if new.desired_state < old.desired_state:
            cause = "its node is back, and no other task has replaced it"
        yield HistoryStep(version, at, f"desired state set to {enum_text(new.desired_state)}", cause)
    if old.state != new.state:
        preposition = "on" if new.state is TaskState.REJECTED else "to"
        name = node_names.get(new.node_id, new.node_id)
        where = f" {preposition} node {name}" if new.node_id and not old.node_id else ""
        yield HistoryStep(version, new.status.timestamp or at, f"{enum_text(new.state)}{where}", _cause(new))
    elif old.status.err != new.status.err and new.status.err:
        yield HistoryStep(version, new.status.timestamp or at, f"still {enum_text(new.state)}", new.status.err)


def _cause(task: Task) -> str:
    if task.status.err:
        return task.status.err
    if task.state.is_terminal and task.stop_why:
        return task.stop_why
    return task.status.message


def _node_steps(version: int, new: Node, old: Node | None) -> Iterator[HistoryStep]:
    at = new.updated_at or new.created_at
    if old is None:
        yield HistoryStep(version, new.created_at, "joined", f"as a {enum_text(new.role)}")
        return
    if old.status.state != new.status.state:
        yield HistoryStep(version, at, enum_text(new.status.state), new.status.message)
    raised, cleared = condition_changes(old, new)
    yield from (HistoryStep(version, at, f"condition {item.type} raised", item.message) for item in raised)
    yield from (HistoryStep(version, at, f"condition {item.type} cleared") for item in cleared)
    if old.spec.availability != new.spec.availability:
        why = "the operator or a rolling reboot changed it"
        yield HistoryStep(version, at, f"availability {enum_text(new.spec.availability)}", why)
    if old.role != new.role:
        yield HistoryStep(version, at, f"is a {enum_text(new.role)}", "the operator changed its role")
    if old.spec.labels != new.spec.labels:
        yield HistoryStep(version, at, "labels changed", "the operator changed them")


def _service_steps(version: int, new: Service, old: Service | None) -> Iterator[HistoryStep]:
    at = new.updated_at or new.created_at
    if old is None:
        yield HistoryStep(version, new.created_at, "created")
        return
    if old.spec_version != new.spec_version:
        yield HistoryStep(version, at, f"spec version {new.spec_version}")
    elif old.spec != new.spec:
        yield HistoryStep(version, at, "changed, its tasks stay as they are")
    if old.update_status.state != new.update_status.state and new.update_status.state:
        yield HistoryStep(version, at, *update_step_text(new.update_status))
    if old.job_status.iteration != new.job_status.iteration:
        yield HistoryStep(version, at, f"run {new.job_status.iteration} begins")
    elif old.job_status.state != new.job_status.state:
        yield HistoryStep(
            version, at, f"run {new.job_status.iteration} {enum_text(new.job_status.state)}", new.job_status.message
        )


def update_step_text(status: UpdateStatus) -> tuple[str, str]:
    """Return an update's state in words, and its message unless that only repeats the state."""
    if known_reason(status.reason).code == ReasonCode.UPDATE_PHASE:
        return status.message, ""
    return f"update {enum_text(status.state)}", status.message


def _steps_from_object(subject: Object, steps: list[HistoryStep]) -> Iterator[HistoryStep]:
    """Reconstruct the steps that precede `steps` from the object's own fields, as far as possible."""
    yield HistoryStep(0, subject.created_at, "created", subject.why if isinstance(subject, Task) else "")
    if steps or not isinstance(subject, Task):
        return
    if subject.stop_why:
        yield HistoryStep(0, 0.0, f"desired state set to {enum_text(subject.desired_state)}", subject.stop_why)
    yield HistoryStep(subject.version, subject.status.timestamp, enum_text(subject.state), _cause(subject))


def enum_text(value: object) -> str:
    return getattr(value, "name", "").lower().replace("_", " ")
