"""The leader's part of a search in stored logs: whom to ask for what, what the caller may see, and what is missing.

No I/O. The broker (`logs.py`) carries the messages. Nodes describe each log themselves, since its task may be long
gone, so a line always names the node that it came from.
"""

from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.tasks.log_deduplication import with_chunks
from pyswarm.common.rules.tasks.log_search import RETENTION_DAYS, RETENTION_SECONDS
from pyswarm.manager.api.access.logs import LogReader
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.volumes.locations import name_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Node, Task
from pyswarm.proto.model.spec import MAIN_CONTAINER, container_names
from pyswarm.proto.model.states import NodeState, Role, TaskState
from pyswarm.proto.v1 import logs_pb2 as pb

_TASK_ID_CHARACTERS_MIN: Final = 12
"""A removed task is named by at least as much of its id as the logs show."""

_GAP_TEXTS: Final = {
    pb.LogGap.ROTATED: "some lines of {service} before {until} were rotated away on node {node}; "
    "the log options max-size and max-file say how much is kept",
    pb.LogGap.EVICTED: "logs of removed tasks of {service} up to {until} were deleted for space on node {node}; "
    "logs.archive-size in its config.toml says how much is kept",
    pb.LogGap.NOT_STORED: "the log driver of {service} stores nothing on node {node}",
    pb.LogGap.DAMAGED: "a log of {service} on node {node} is damaged, and was not read to its end",
    pb.LogGap.CHANGED: "some lines of {service} on node {node} were deleted while they were read",
    pb.LogGap.NAMESAKE: "an earlier service named {service} has logs too, which are shown if you give a start time",
    pb.LogGap.NO_ARCHIVE: "node {node} keeps no logs of removed tasks, and cannot tell releases apart",
}


class Search:
    """One request with `search`. `service_ids` and `tasks` are what it names, as far as that exists and is visible."""

    def __init__(
        self,
        snapshot: Snapshot,
        request: pb.SubscribeLogsRequest,
        service_ids: Sequence[str],
        tasks: Sequence[Task],
        reader: LogReader,
        now: float,
    ) -> None:
        self._snapshot = snapshot
        self._request = request
        self._reader = reader
        self._now = now
        self.has_filter = bool(request.options.text or request.search.release)
        self._is_found = bool(service_ids or tasks)
        self._selection = _selection(snapshot, request, service_ids, tasks, reader.rights.scope)
        self._task_nodes = {task.node_id for task in tasks}

        self._silent = {node.id for node in self.nodes()}
        self._reached: dict[str, float] = {}
        """How far each node has come that is neither silent nor finished."""
        self._announced = 0.0
        self._has_hidden_logs = False
        self._missing: list[str] = []
        self._sources: dict[tuple[str, str], tuple[str, str]] = {}
        """By task and container: the node that sends a log and the node that it comes from; empty if it is hidden."""
        self._gaps: set[str] = set()

    def nodes(self) -> list[Node]:
        """Return the nodes to search."""
        if self._selection is None:
            return []
        if self._request.task_ids:
            return list(filter(None, map(self._snapshot.node, self._task_nodes)))
        start = self._start()
        return [node for node in self._snapshot.nodes() if node.id in self._task_nodes or _may_have_logs(node, start)]

    def _start(self) -> float:
        """Return the time before which none of the requested lines were written, or are kept."""
        assert self._selection is not None
        services = map(self._snapshot.service, self._selection.service_ids) if self._selection.skips_namesakes else ()
        created_at = min((service.created_at for service in services if service is not None), default=0.0)
        return max(self._request.options.since, created_at, self._now - RETENTION_SECONDS)

    def selection_for(self, node: Node, listening: Collection[str]) -> pb.LogSelection:
        assert self._selection is not None
        if node.role is not Role.MANAGER:
            return self._selection
        selection = pb.LogSelection(skipped_node_ids=listening)
        selection.MergeFrom(self._selection)
        return selection

    def first_messages(self) -> list[pb.LogMessage]:
        messages = [pb.LogMessage(plan=pb.SearchPlan(is_tail_total=self._selection is not None))]
        options, oldest = self._request.options, self._now - RETENTION_SECONDS
        if self._selection is None or options.tail == 0:
            return messages

        # A minute's margin, so that asking for exactly that long is not answered with this.
        if 0 < options.since < oldest - 60:
            messages += self._gap(f"the logs of tasks that were removed over {RETENTION_DAYS} days ago are deleted")
        lost = self._snapshot.cluster.lost_logs if self._snapshot.cluster is not None else {}
        if names := [name for name, removed_at in lost.items() if removed_at > self._start()]:
            messages += self._gap(f"lines may be missing: the logs of {_nodes(names)} were lost at removal")
        return messages

    def accept(self, snapshot: Snapshot, node_id: str, message: pb.LogMessage) -> list[pb.LogMessage] | None:
        """Return what the caller gets of a node's message; None unless it is about a stored log."""
        is_searching = node_id in self._silent or node_id in self._reached
        if message.pieces:
            return self._accept_lines(node_id, message)
        if message.task_id:
            return None
        if not is_searching:
            return []

        node = snapshot.node(node_id)
        name = node_id if node is None else node_name(node)
        if message.reached:
            self._silent.discard(node_id)
            self._reached[node_id] = message.reached
            return self.finish(node_id) if message.reached == inf else self.progress()
        if message.note:
            return self._node_failure(node_id, f"node {name} {message.note}")
        if message.gap.kind == pb.LogGap.NO_ARCHIVE:
            return self._gap(_GAP_TEXTS[message.gap.kind].format(node=name))

        source = message.source
        if not source.node_id or node is None or node.role is not Role.MANAGER:
            source.node_id, source.node_name = node_id, name
        return self._accept_source(snapshot, node_id, source, message.gap if message.HasField("gap") else None)

    def finish(self, node_id: str, *, is_missing: bool = False) -> list[pb.LogMessage]:
        """Expect no more stored lines from a node. `is_missing`: it was not reached, and has none of the tasks."""
        self._silent.discard(node_id)
        self._reached.pop(node_id, None)
        if is_missing and (node := self._snapshot.node(node_id)) is not None:
            self._missing.append(node_name(node))
        return self.progress()

    def progress(self) -> list[pb.LogMessage]:
        """Return the messages that are due because all nodes have advanced."""
        is_unordered = self._selection is None and not self._request.options.follow
        if self._silent or is_unordered or (reached := min(self._reached.values(), default=inf)) <= self._announced:
            return []
        if self._has_hidden_logs and reached < inf:
            return []  # how far a search has come tells something about the logs that it scans
        self._announced = reached
        messages = [pb.LogMessage(reached=reached)]
        if reached == inf and self._missing:
            nodes = _nodes(self._missing)
            messages[:0] = self._gap(f"{nodes} did not answer: logs of tasks that ran there earlier are missing")
        return messages

    def silent_nodes(self, *, with_tasks: bool) -> list[str]:
        """Return the nodes that have not answered: those that have tasks which the managers know, or the others."""
        return sorted(self._silent & self._task_nodes if with_tasks else self._silent - self._task_nodes)

    def check_found(self) -> None:
        """Raise NotFound if the request's name stands for nothing, not even for a log."""
        search = self._request.search
        if self._is_found or search.release:
            return
        if search.stack:
            raise NotFound(f"no such stack: {search.stack}", remedy="`pyswarm stack ls` lists them.")
        raise NotFound(
            f"no such service or task: {search.name}",
            remedy="Run `pyswarm service ls` and `service ps` to list services and tasks.",
        )

    def _accept_lines(self, node_id: str, message: pb.LogMessage) -> list[pb.LogMessage] | None:
        if (key := (message.task_id, message.container)) not in self._sources:
            return None
        sender, origin = self._sources[key]
        lines = with_chunks(message, list(message.pieces))  # without the fields that only the leader may set
        lines.node_id = origin
        return [lines] if sender == node_id else []

    def _accept_source(
        self, snapshot: Snapshot, node_id: str, source: pb.LogSource, gap: pb.LogGap | None
    ) -> list[pb.LogMessage]:
        key, task = (source.task_id, source.container), snapshot.task(source.task_id)
        is_forged = task is not None and (task.node_id, task.service_id) != (source.node_id, source.service_id)
        if is_forged:
            return []
        if not self._reader.may_read(snapshot, source):
            self._has_hidden_logs = True
            self._sources.setdefault(key, ("", ""))
            if not self._reader.may_know_of(snapshot, source):
                return []
            self._is_found = True
            return self._gap(f"earlier logs of {source.service_name} are hidden: you had no access when they began")

        self._is_found = True
        if gap is None:
            # Two managers may hold copies of a log. The first to offer it sends it.
            is_new = self._sources.setdefault(key, (node_id, source.node_id))[0] == node_id
            return [pb.LogMessage(source=source)] if is_new else []
        if gap.kind == pb.LogGap.NOT_STORED and not self._request.search.stack:
            return self._unreadable_driver(source)
        until = rfc3339_micros(gap.until) if 0 < gap.until < 2 * self._now else "now"
        text = _GAP_TEXTS.get(gap.kind, "some lines of {service} on node {node} are missing")
        return self._gap(text.format(service=source.service_name, node=source.node_name, until=until))

    def _unreadable_driver(self, source: pb.LogSource) -> list[pb.LogMessage]:
        note = (
            f"logs of task {source.task_id}: configured logging driver does not support reading. Read the logs at "
            "the driver's destination, or use a log driver other than none, and without cache-disabled."
        )
        return [pb.LogMessage(node_id=source.node_id, note=note)]

    def _node_failure(self, node_id: str, text: str) -> list[pb.LogMessage]:
        return [pb.LogMessage(node_id=node_id, note=text)] if node_id in self._task_nodes else self._gap(text)

    def _gap(self, text: str) -> list[pb.LogMessage]:
        is_new = text not in self._gaps
        self._gaps.add(text)
        return [pb.LogMessage(gap=pb.LogGap(message=text))] if is_new else []


def _may_have_logs(node: Node, start: float) -> bool:
    # One without a hostname never had a session, and one that uses Docker Engine has no archive.
    has_archive = bool(node.description.hostname) and not node.description.runtime
    was_gone = node.status.state in (NodeState.DOWN, NodeState.DISCONNECTED) and node.status.changed_at < start
    return has_archive and not was_gone


def _nodes(names: Collection[str]) -> str:
    return f"{'node' if len(names) == 1 else 'nodes'} {name_list(sorted(names))}"


def _selection(
    snapshot: Snapshot,
    request: pb.SubscribeLogsRequest,
    service_ids: Sequence[str],
    tasks: Sequence[Task],
    scope: Scope | None,
) -> pb.LogSelection | None:
    """Return None if it is enough to read the logs of the tasks that the managers know, as Docker does."""
    search, options = request.search, request.options
    if scope is not None and search.stack and not scope.has_stack(search.stack):
        return None

    has_filter = bool(options.text or search.release)
    has_run = any(task.state >= TaskState.STARTING and task.state is not TaskState.REJECTED for task in tasks)
    is_tail_per_task = options.tail >= 0 and not search.is_tail_total and (has_run or not options.tail)
    is_one_task = bool(request.task_ids) and (options.until_exit or not search.is_tail_total)
    if (is_tail_per_task or is_one_task) and not has_filter:
        return None

    selection = pb.LogSelection(service_ids=service_ids, stack=search.stack, release=search.release)
    selection.only_removed = options.follow and options.tail < 0 and not has_filter
    services = list(filter(None, map(snapshot.service, service_ids)))
    if request.task_ids:
        selection.task_ids.extend(task.id for task in tasks)
    elif search.name:
        selection.service_name = search.name if scope is None or scope.has_name(search.name) else ""
        selection.task_ids.extend([search.name] * (len(search.name) >= _TASK_ID_CHARACTERS_MIN))
    if len(services) == 1 and not search.stack:
        selection.service_name = services[0].spec.name
        selection.skips_namesakes = not (has_filter or options.since or options.until)

    templates = [service.spec.task_template for service in services]
    templates += [revision.task_template for task in tasks if (revision := snapshot.revision_of(task)) is not None]
    sole_names = {container_names(template)[0] for template in templates} or {MAIN_CONTAINER}
    selection.includes_sole_containers = options.container in sole_names
    return selection
