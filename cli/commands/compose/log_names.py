"""Print the lines of a project's logs with their containers' names, as Docker Compose does."""

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import click

from pyswarm.cli.library.logs import LogOrigin
from pyswarm.cli.library.projects.running.members import Member, members_of
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.logs import prefixed_lines, write_chunks
from pyswarm.cli.view.services.project_containers import current_task, replica_name, replicas_of
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.types_pb2 import LogLines

_COLORS: Final = ("cyan", "yellow", "green", "magenta", "blue")


def write_log_chunks(chunks: Iterable[LogLines], prefix: str, *, timestamps: bool, keeps_streams: bool = False) -> None:
    """Compose's `logs` prints both streams to standard output, and its `up` keeps them apart."""
    for chunk in chunks:
        # The lines around a hit have a dash instead of the bar.
        name = "- ".join(prefix.rsplit("| ", 1)) if chunk.is_context else prefix
        time = f"{rfc3339_micros(chunk.timestamp)} " if timestamps else ""
        write_chunks([(chunk.stream if keeps_streams else "stdout", prefixed_lines(chunk.data, name + time))])


class LogNames:
    """Decides which containers' lines are shown, and under which name."""

    def __init__(
        self, members: Sequence[Member], tasks: TaskList, *, index: int, is_tail: bool, no_color: bool
    ) -> None:
        self.members = list(members)
        self._has_color = sys.stdout.isatty() and not no_color and not os.environ.get("NO_COLOR")
        self._prefixes: dict[tuple[str, str], str | None] = {}
        self._colors: dict[str, str] = {}
        replicas = [replicas_of(tasks, member.row.service.id) for member in members]
        if index and index not in replicas[0]:
            raise NotFound(
                f'service "{members[0].key}" has no container #{index}', remedy="See `pyswarm compose ps -a`."
            )
        self._only_replica = replica_name(replicas[0][index][0], tasks) if index else ""
        histories = [(m.key, history) for m, of in zip(members, replicas, strict=True) for history in of.values()]
        self._hidden = {task.id for _, history in histories for task in _before_tail(history) if is_tail}
        self._width = max((len(f"{key}-{replica_name(history[0], tasks)}") for key, history in histories), default=0)

    def prefix(self, task_id: str, container: str, tasks: TaskList) -> str | None:
        """Return None for a container that is not shown."""
        if (task_id, container) not in self._prefixes:
            task = next((task for task in tasks.tasks if task.id == task_id and task_id not in self._hidden), None)
            name = self._name(task.service_id, container, replica_name(task, tasks)) if task else ""
            self._prefixes[task_id, container] = self._styled(name)
        return self._prefixes[task_id, container]

    def prefix_of(self, origin: LogOrigin, stack: str) -> str | None:
        """Like `prefix`, also for a task or a service that was removed."""
        if (key := (origin.task_id, origin.container)) not in self._prefixes:
            replica = str(origin.slot or origin.node_name)
            member = next((m for m in self.members if m.row.spec.name == origin.service_name), None)
            if origin.task_id in self._hidden:
                name = ""
            elif member is not None:
                name = self._name(member.row.service.id, origin.container, replica)
            else:
                service = origin.service_name.removeprefix(f"{stack}_") or origin.task_id
                name = "/".join(filter(None, (f"{service}-{replica}", origin.container)))
            self._prefixes[key] = self._styled(name)
        return self._prefixes[key]

    def _styled(self, name: str) -> str | None:
        if not name:
            return None
        self._width = max(self._width, len(name))
        text = escape_line(f"{name:<{self._width + 1}} | ")
        color = self._colors.setdefault(name, _COLORS[len(self._colors) % len(_COLORS)])
        return click.style(text, color) if self._has_color else text

    def _name(self, service_id: str, container: str, replica: str) -> str:
        """Containers that are no service of the file, such as `pre_start` steps, are shown with their service."""
        selected = [member for member in self.members if member.row.service.id == service_id]
        row, own = selected[0].row, [member.key for member in selected if container in ("", member.container)]
        is_of_another = not own and any(other.container == container for other in members_of(row.service.stack, [row]))
        if is_of_another or self._only_replica not in ("", replica):
            return ""
        return f"{own[0]}-{replica}" if own else f"{selected[0].key}-{replica}/{container}"


def _before_tail(history: Sequence[Task]) -> Iterator[Task]:
    """`--tail` counts for each task. Only a replica's current task is shown then, and the crash that it follows."""
    started = [task for task in history if task.state >= TaskState.STARTING]
    shown = (current_task(history), *started[-1:], *(task for task in started[-2:] if task.state.is_failure))
    return (task for task in history if task not in shown and not task.is_live)
