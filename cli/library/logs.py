"""Read, search and follow the logs of a task, a service or a stack, also after they were removed.

The nodes select the lines. This module puts them in order, names their tasks, and reports what is missing as values.
"""

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from math import inf

from msgspec import Struct

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.tasks.task_lookup import one_task
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.logs import task_name
from pyswarm.common import previous_release
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.common.rules.names.service_suggestions import full_name_suggestion
from pyswarm.common.rules.tasks.log_deduplication import chunks_of, is_notice, with_chunks
from pyswarm.common.rules.tasks.log_search import check_search
from pyswarm.common.rules.tasks.task_waits import task_error
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions, LogSearch, LogSource
from pyswarm.proto.v1.types_pb2 import LogLines


class LogQuery(Struct, frozen=True, kw_only=True):
    """Set one of `name` (a service or a task), `stack` and `service_ids`. Times are seconds since the epoch."""

    name: str = ""
    stack: str = ""
    service_ids: tuple[str, ...] = ()
    container: str = ""
    text: str = ""
    """Only the lines that contain it. It is no pattern."""
    ignore_case: bool = False
    context: int = 0
    release: int = 0
    since: float = 0.0
    until: float = 0.0
    tail: int = -1
    """The newest lines, or hits, of all tasks together; -1 for all."""
    is_tail_per_task: bool = False
    """Docker's meaning of `tail`. It applies unless the query has a filter, or the tasks are gone."""
    follow: bool = False
    until_exit: bool = False
    """Read only a task's main container, and follow it until it exits."""


class LogOrigin(Struct, frozen=True, kw_only=True):
    """The container that wrote a line. `container` is empty if its task has only one, and `release` 0 if unknown."""

    task_id: str
    task_name: str = ""
    service_id: str = ""
    service_name: str = ""
    slot: int = 0
    container: str = ""
    node_id: str = ""
    node_name: str = ""
    release: int = 0


class LogLine(Struct, frozen=True):
    origin: LogOrigin
    timestamp: float
    stream: str
    data: bytes
    is_context: bool = False


class LogBatch(Struct, frozen=True):
    """Lines of one container. A chunk has one or more, joined by newlines."""

    origin: LogOrigin
    chunks: Sequence[LogLines]
    details: str = ""

    def lines(self) -> Iterator[LogLine]:
        for chunk in self.chunks:
            for data in chunk.data.split(b"\n"):
                yield LogLine(self.origin, chunk.timestamp, chunk.stream, data, chunk.is_context)


class LogGap(Struct, frozen=True):
    """Lines are missing. `is_failure`: they could not be read, as from a node that is down; else they are not kept."""

    message: str
    is_failure: bool = False


def incomplete_error(gaps: Sequence[LogGap] = ()) -> Unavailable:
    """Return the error with which a read ends after a failure. It repeats the `gaps` that were not shown yet."""
    reasons = "; ".join(gap.message for gap in gaps)
    return Unavailable(
        f"the logs are incomplete: {reasons}" if reasons else "the logs are incomplete",
        remedy="`pyswarm node ls` shows which nodes are connected.",
    )


async def read_log_lines(client: ControlClient, query: LogQuery) -> AsyncIterator[LogLine | LogGap]:
    """Like `read_logs`, line by line."""
    async for item in read_logs(client, query):
        if isinstance(item, LogGap):
            yield item
        else:
            for line in item.lines():
                yield line


async def read_logs(client: ControlClient, query: LogQuery) -> AsyncIterator[LogBatch | LogGap]:
    """Yield the stored lines in the order of their times, and with `follow` the new ones. Raises SwarmError."""
    _check_query(query)
    subject = await _find_subject(client, query)
    if not query.follow:
        rejected = (task for task in subject.tasks.tasks if task.state is TaskState.REJECTED)
        for reason in dict.fromkeys(map(task_error, rejected)):
            notices.note(f"rejected tasks have no logs: {reason}")

    reader, origins, gaps = _Reader(client, query, subject), _Origins(client, subject.tasks), set[str]()
    options = _options(query, subject)
    has_lines = False
    async for message in follow_logs(reader.open, options) if query.follow else reader.open(options):
        if message.HasField("source"):
            origins.add(message.source)
        elif message.note:
            yield LogGap(message.note, is_failure=True)
        elif message.gap.message and message.gap.message not in gaps:  # a stream that is resumed repeats them
            gaps.add(message.gap.message)
            yield LogGap(message.gap.message)
        elif chunks := chunks_of(message):
            has_lines = True
            yield LogBatch(await origins.of(message), chunks, message.details)

    if query.release and not has_lines:
        notices.note(
            f"found no lines of tasks that release {query.release} has started; "
            "`pyswarm stack history STACK` lists the releases"
        )


def _check_query(query: LogQuery) -> None:
    if [bool(query.name), bool(query.stack), bool(query.service_ids)].count(True) != 1:
        raise InvalidArgument("no service, task or stack given, or several", remedy="Name one of them.")
    if not 0 <= query.release < 2**63:
        raise InvalidArgument(f"{query.release} is no release", remedy="`pyswarm stack history STACK` lists them.")
    check_search(query.text, query.context)


class _Subject(Struct, frozen=True):
    """What a query names, as far as it exists."""

    tasks: TaskList
    service_ids: Sequence[str] = ()
    task_ids: Sequence[str] = ()


async def _find_subject(client: ControlClient, query: LogQuery) -> _Subject:
    if query.stack:
        return _Subject(TaskList((), {}, {}, {}))
    if query.service_ids:
        return _Subject(await client.tasks(service_ids=query.service_ids), query.service_ids)

    try:
        service = await client.service(query.name)
    except NotFound:
        try:
            tasks = await one_task(client, query.name)
        except NotFound:
            return _Subject(TaskList((), {}, {}, {}))
        return _Subject(tasks, task_ids=[tasks.tasks[0].id])
    return _Subject(await client.tasks(service_ids=[service.id]), [service.id])


def _options(query: LogQuery, subject: _Subject) -> LogOptions:
    container = query.container
    templates = [revision.task_template for revision in subject.tasks.revisions.values()]
    if query.until_exit and subject.task_ids and templates and templates[0].companions:
        container = container_names(templates[0])[0]
    return LogOptions(
        follow=query.follow,
        tail=query.tail,
        since=query.since,
        until=query.until,
        in_pieces=True,
        until_exit=query.until_exit,
        container=container,
        text=query.text,
        ignore_case=query.ignore_case,
        context=query.context,
    )


class _Reader:
    """Opens a query's stream: once, or when following again after each change of leader."""

    def __init__(self, client: ControlClient, query: LogQuery, subject: _Subject) -> None:
        self._client = client
        self._query = query
        self._subject = subject
        self._is_gone = bool(query.name) and not (subject.service_ids or subject.task_ids)

    async def open(self, options: LogOptions) -> AsyncIterator[LogMessage]:
        query, subject = self._query, self._subject
        search = LogSearch(
            name=query.name if self._is_gone else "",
            stack=query.stack,
            release=query.release,
            is_tail_total=options.tail >= 0 and not query.is_tail_per_task,
        )
        stream = self._client.logs(
            service_ids=subject.service_ids, task_ids=subject.task_ids, options=options, search=search
        )
        try:
            first = await anext(stream, None)
            has_plan = first is not None and first.HasField("plan")
            if previous_release.MANAGERS_LACK_LOG_SEARCH and not has_plan:
                self._check_needs_no_search()

            messages = stream if first is None else _prepended(first, stream)
            is_total = first.plan.is_tail_total if first is not None and has_plan else search.is_tail_total
            is_one_log = bool(subject.task_ids) and not is_total and not _has_companions(subject, options)
            if not is_one_log and (has_plan or not options.follow):
                messages = in_timestamp_order(messages)
                if is_total and options.tail >= 0:
                    messages = _newest(messages, options.tail, options.context)
            async for message in messages:
                yield message
        except (NotFound, InvalidArgument) as error:
            # Managers that cannot search take a request without ids for one that names nothing.
            is_ignored = previous_release.MANAGERS_LACK_LOG_SEARCH and error.message == "no service or task given"
            if self._is_gone and (is_ignored or isinstance(error, NotFound)):
                raise await self._no_such_name() from None
            if is_ignored:
                self._check_needs_no_search()
            raise

    def _check_needs_no_search(self) -> None:
        if self._is_gone:
            raise NotFound(f"no such service or task: {self._query.name}")
        if self._query.text or self._query.release or self._query.stack:
            raise FailedPrecondition(
                "the managers run an earlier version, which cannot search logs or read those of a whole stack",
                remedy="Upgrade all managers. Until then, `pyswarm service logs SERVICE` shows all lines of a service.",
            )

    async def _no_such_name(self) -> NotFound:
        suggestion = full_name_suggestion((row.service for row in await self._client.services()), self._query.name)
        return NotFound(
            f"no such service or task: {self._query.name}",
            remedy=suggestion or "Run `pyswarm service ls` and `service ps` to list services and tasks.",
        )


def _has_companions(subject: _Subject, options: LogOptions) -> bool:
    return not options.container and any(each.task_template.companions for each in subject.tasks.revisions.values())


async def _prepended(first: LogMessage, rest: AsyncIterator[LogMessage]) -> AsyncIterator[LogMessage]:
    yield first
    async for message in rest:
        yield message


async def _newest(messages: AsyncIterator[LogMessage], tail: int, context: int) -> AsyncIterator[LogMessage]:
    """Cut the stored lines of an ordered stream down to its last hits. Each node has sent about as many."""
    stored: list[LogMessage] = []
    async for message in messages:
        if message.reached == inf:
            break
        if is_notice(message):
            yield message
        else:
            stored.append(message)

    for message in _last_hits(stored, tail, context):
        yield message
    async for message in messages:
        yield message


def _last_hits(messages: Sequence[LogMessage], tail: int, context: int) -> list[LogMessage]:
    """Return the last `tail` hits with the context before them, and what follows the first of them."""
    kept: list[LogMessage] = []
    wanted_before: Counter[tuple[str, str]] = Counter()
    for message in reversed(messages):
        key, parts = (message.task_id, message.container), list[LogLines]()
        for chunk in reversed(chunks_of(message)):
            lines = chunk.data.split(b"\n")
            if tail and not chunk.is_context:
                count = min(tail, len(lines))
                tail -= count
                wanted_before[key] = context if count == len(lines) else 0
            elif chunk.is_context:
                count = len(lines) if tail else min(wanted_before[key], len(lines))
                wanted_before[key] = max(0, wanted_before[key] - count)
            else:
                count = wanted_before[key] = 0

            if count:
                part = LogLines(timestamp=chunk.timestamp, stream=chunk.stream, is_context=chunk.is_context)
                part.data = b"\n".join(lines[-count:])
                parts.append(part)
        if parts:
            kept.append(with_chunks(message, parts[::-1]))
    return kept[::-1]


class _Origins:
    """Names the containers. Nodes describe their stored logs, and the managers the tasks that they know."""

    def __init__(self, client: ControlClient, tasks: TaskList) -> None:
        self._client = client
        self._lists = {task.id: tasks for task in tasks.tasks}
        self._origins: dict[tuple[str, str], LogOrigin] = {}

    def add(self, source: LogSource) -> None:
        slot = source.task_name.rpartition(".")[2]
        self._origins[source.task_id, source.container] = LogOrigin(
            task_id=source.task_id,
            task_name=source.task_name,
            service_id=source.service_id,
            service_name=source.service_name,
            slot=int(slot) if slot.isdecimal() and len(slot) < 19 else 0,
            container=source.container,
            node_id=source.node_id,
            node_name=source.node_name,
            release=source.release,
        )

    async def of(self, message: LogMessage) -> LogOrigin:
        if (key := (message.task_id, message.container)) not in self._origins:
            # A task that was created while following is found by its id, since its service may be gone.
            tasks = self._lists.get(message.task_id) or await self._client.tasks(ids=[message.task_id])
            self._origins[key] = _origin_in(tasks, message)
        return self._origins[key]


def _origin_in(tasks: TaskList, message: LogMessage) -> LogOrigin:
    task = next((task for task in tasks.tasks if task.id == message.task_id), None)
    if task is None:
        return LogOrigin(task_id=message.task_id, container=message.container, node_id=message.node_id)
    name = task_name(task, tasks)
    return LogOrigin(
        task_id=task.id,
        task_name=name,
        service_id=task.service_id,
        service_name=name.rpartition(".")[0],
        slot=task.slot,
        container=message.container,
        node_id=task.node_id,
        node_name=tasks.hostname(task.node_id),
    )
