"""The log broker: relays task output from nodes to subscribed clients.

A client's subscription names tasks. The broker notifies each node that has some of them (over the node's
`ListenSubscriptions` stream), the node publishes, and the broker forwards the lines. It runs on the leader and persists
nothing: when leadership is lost, streams end and clients subscribe again. A slow client applies backpressure only to
the nodes that publish to it. The node's stream also carries the queries of `path_queries.py` and the invitations of
`manager/api/relay`, because a second stream per node would double the leader's stream count.

The managers do not know where the logs of removed tasks are, so a search (`log_search.py`) asks every node.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from pyswarm.common import previous_release
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.identity import check_caller, current_caller, current_user
from pyswarm.common.rules.names.container_choice import check_container_name
from pyswarm.common.rules.tasks.log_deduplication import LogDeduplicator, is_notice
from pyswarm.common.rules.tasks.log_search import check_search
from pyswarm.manager.api.access.logs import LogReader
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.caller import caller_rights, visible_part
from pyswarm.manager.api.generator_task import generator_task
from pyswarm.manager.api.log_search import Search
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.api.selection import find_tasks, one_service
from pyswarm.manager.core.tasks.names import task_name
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Overrun, Selector, Store
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1 import logs_pb2_grpc, needs_pb2

log = get_logger(__name__)

QUEUED_BYTES_MAX = 2 * 1024 * 1024
"""Bytes queued for one client before its publishers are blocked."""

LISTENING_SECONDS_MAX = 5.0
"""How long a client waits for a node that is up but not listening yet, for example after a leader change."""

SUBSCRIPTIONS_QUEUED_MAX = 1024
"""Instructions queued for one node. A node that falls this far behind is dropped and must listen again."""


class _Subscription:
    """One client's request, the nodes that still publish for it, and the queued lines.

    Publishers block while `QUEUED_BYTES_MAX` bytes are queued. The end marker does not count, so ending never blocks.
    """

    def __init__(self, subscription_id: str, options: pb.LogOptions) -> None:
        self.id = subscription_id
        self.options = options
        self.publishing: set[str] = set()
        self.awaited: dict[str, pb.LogSubscription] = {}
        """Pending instructions for nodes that are up but not listening yet."""
        self.task_ids: set[str] = set()
        self._lines: asyncio.Queue[tuple[pb.LogMessage, int] | None] = asyncio.Queue()
        """Each line with its size in bytes, which is slow to compute."""
        self._queued_bytes = 0
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        self.search: Search | None = None
        self.asked: set[str] = set()
        """All nodes that got an instruction. One that has finished some may still publish for others."""
        self.delivered = LogDeduplicator()
        self._is_closed = False
        self._is_ended = False
        self._failure: SwarmError | None = None

    async def put(self, line: pb.LogMessage) -> None:
        """Queue a task's log line, waiting for capacity. Raises NotFound once the reader is gone."""
        while self._queued_bytes >= QUEUED_BYTES_MAX and not self._is_closed:
            self._has_capacity.clear()
            await self._has_capacity.wait()
        if self._is_closed:
            raise NotFound("this log subscription has no reader any more")
        if self.options.follow and not is_notice(line):
            fresh = self.delivered.filter_new(line)
            if fresh is None:
                return
            line = fresh
        self._queue(line)

    def resume_options(self, task_id: str) -> pb.LogOptions:
        """Return the options for a reconnected node: everything that the task has written in the meantime."""
        options = pb.LogOptions()
        options.CopyFrom(self.options)
        if since := self.delivered.since(task_id):
            options.tail, options.since = -1, since
            self.delivered.restart(task_id)
        return options

    def end(self, failure: SwarmError | None = None) -> None:
        """End the stream after the queued lines. `failure` is raised to the reader if the logs are incomplete."""
        if self._is_ended:
            return
        self._is_ended, self._failure = True, failure
        self._lines.put_nowait(None)

    def close(self) -> None:
        """Record that the reader is gone, and unblock the publishers."""
        self._is_closed = True
        self._has_capacity.set()

    def add_note(self, note: pb.LogMessage) -> None:
        """Queue a notice for the reader. There are few per node, so they bypass the size limit."""
        self._queue(note)

    def add_notes(self, notes: Iterable[pb.LogMessage]) -> None:
        for note in notes:
            self._queue(note)

    def _queue(self, line: pb.LogMessage) -> None:
        size = line.ByteSize()
        self._queued_bytes += size
        self._lines.put_nowait((line, size))

    async def lines(self) -> AsyncIterator[pb.LogMessage]:
        while (queued := await self._lines.get()) is not None:
            line, size = queued
            self._queued_bytes -= size
            self._has_capacity.set()
            yield line
        if self._failure is not None:
            raise self._failure


class LogBroker:
    """Matches subscriptions and nodes; shared by the two servicers below."""

    def __init__(self, *, store: Store, entropy: Entropy) -> None:
        self._store = store
        self._entropy = entropy
        self._subscriptions: dict[str, _Subscription] = {}
        self._listeners: dict[str, asyncio.Queue[pb.LogSubscription | None]] = {}
        self._path_query_nodes: set[str] = set()
        """Listeners that support path queries."""
        self._relay_nodes: set[str] = set()
        """Listeners that support relayed streams."""
        self._searching_nodes: set[str] = set()
        self.questions = PathQueries(self._send_path_query, entropy)

    # -- the client's side

    async def subscribe(
        self, request: pb.SubscribeLogsRequest, rights: Rights | None = None
    ) -> AsyncGenerator[pb.LogMessage, None]:
        """Yield the requested tasks' lines. Without `follow`, end when every node has sent what it has.

        `rights` replaces the caller's own, for a servicer that filters the lines itself.
        """
        _check_request(request)
        _keep_one_subject(request)
        rights = rights or caller_rights()
        snapshot = await visible_part(self._store.view, rights)
        if stack := request.search.stack:
            service_ids = sorted(service.id for service in snapshot.services_of_stack(stack))
        else:
            service_ids = sorted({one_service(snapshot, name).id for name in request.service_ids})
        tasks = _requested_tasks(snapshot, service_ids, request.task_ids)
        if request.options.container and (service_ids or tasks):
            _check_container(snapshot, request, service_ids, tasks)

        subscription = _Subscription(self._entropy.new_id(), request.options)
        if request.HasField("search"):
            subscription.options.in_pieces = True
            subscription.options.follow &= bool(service_ids or tasks)
            reader = LogReader(rights, current_user())
            subscription.search = Search(self._store.view, request, service_ids, tasks, reader, SYSTEM_CLOCK.now())
        self._subscriptions[subscription.id] = subscription
        listen_timer = asyncio.get_running_loop().call_later(
            LISTENING_SECONDS_MAX, self._on_listen_timeout, subscription
        )
        try:
            self._start(snapshot, subscription, tasks)
            is_following = request.options.follow and service_ids
            follow = (
                partial(self._follow_stack, stack=stack) if stack else partial(self._follow, service_ids=service_ids)
            )
            with generator_task(follow(subscription, rights=rights)) if is_following else nullcontext():
                async for line in subscription.lines():
                    yield line
            if subscription.search is not None:
                subscription.search.check_found()
        finally:
            subscription.close()
            listen_timer.cancel()
            del self._subscriptions[subscription.id]
            for node_id in subscription.asked if subscription.options.follow else subscription.publishing:
                self._send(node_id, pb.LogSubscription(id=subscription.id, close=True))

    def _start(self, snapshot: Snapshot, subscription: _Subscription, tasks: Iterable[Task]) -> None:
        search = subscription.search
        instructions = _instructions(snapshot, subscription, tasks)
        if search is not None:
            subscription.add_notes(search.first_messages())
            for node in search.nodes():
                empty = pb.LogSubscription(id=subscription.id, options=subscription.options)
                instructions.setdefault(node.id, empty).selection.CopyFrom(search.selection_for(node, self._listeners))

        self._instruct(subscription, instructions)
        if search is not None:
            subscription.add_notes(search.progress())
        self._end_when_complete(subscription)

    def _request_logs(self, snapshot: Snapshot, subscription: _Subscription, tasks: Iterable[Task]) -> None:
        self._instruct(subscription, _instructions(snapshot, subscription, tasks))

    def _instruct(self, subscription: _Subscription, instructions: Mapping[str, pb.LogSubscription]) -> None:
        """Instruct nodes to publish; report those that are down, and wait for those not listening yet."""
        for node_id, instruction in sorted(instructions.items()):
            node = self._store.view.node(node_id)
            if self._deliver(subscription, node_id, instruction):
                continue
            if node is not None and node.status.state is NodeState.READY:
                if (awaited := subscription.awaited.setdefault(node_id, instruction)) is not instruction:
                    awaited.task_ids.extend(instruction.task_ids)
            else:
                self._give_up(subscription, node_id, instruction)

    def _deliver(self, subscription: _Subscription, node_id: str, instruction: pb.LogSubscription) -> bool:
        """Return False if the node is not listening."""
        search = subscription.search
        is_older = previous_release.AGENTS_LACK_LOG_SEARCH and node_id not in self._searching_nodes
        if search is not None and is_older and node_id in self._listeners:
            if search.has_filter and instruction.task_ids:
                text = "runs an earlier version, which cannot search its logs: upgrade it, or read them unfiltered"
                subscription.add_note(_note(self._store.view, node_id, text))
            if search.has_filter or not instruction.task_ids or subscription.options.follow:
                subscription.add_notes(search.finish(node_id))
            if search.has_filter or not instruction.task_ids:
                return True

        if not self._send(node_id, instruction):
            return False
        subscription.publishing.add(node_id)
        subscription.asked.add(node_id)
        return True

    def _give_up(self, subscription: _Subscription, node_id: str, instruction: pb.LogSubscription) -> None:
        search, node = subscription.search, self._store.view.node(node_id)
        is_held_by_manager = instruction.HasField("selection") and node is not None and node.has_handed_over_logs
        if instruction.task_ids and not is_held_by_manager:
            subscription.add_note(_missing_logs_note(self._store.view, node_id))
        if search is not None:
            subscription.add_notes(search.finish(node_id, is_missing=not (instruction.task_ids or is_held_by_manager)))

    def _on_listen_timeout(self, subscription: _Subscription) -> None:
        for node_id, instruction in sorted(subscription.awaited.items()):
            self._give_up(subscription, node_id, instruction)
        subscription.awaited.clear()

        # A node that hangs must not hold up the logs of services that it does not run.
        if (search := subscription.search) is not None:
            for node_id in search.silent_nodes(with_tasks=False):
                self._send(node_id, pb.LogSubscription(id=subscription.id, close=True))
                subscription.publishing.discard(node_id)
                subscription.add_notes(search.finish(node_id, is_missing=True))
            # New lines wait for the stored ones, so following waits for no node at all.
            for node_id in search.silent_nodes(with_tasks=True) if subscription.options.follow else ():
                subscription.add_notes(search.finish(node_id, is_missing=True))
        self._end_when_complete(subscription)

    async def _follow_stack(self, subscription: _Subscription, stack: str, rights: Rights) -> None:
        """Like `_follow`, for the services that a stack has now or gets later, until it has none."""
        failure: SwarmError | None = None
        snapshot, commits = self._store.view_and_watch(("task", "service"))
        try:
            with commits:
                tasks = (t for each in snapshot.services_of_stack(stack) for t in snapshot.tasks_of_service(each.id))
                self._request_logs(snapshot, subscription, _assigned_tasks(tasks))
                async for commit in commits:
                    ids = {each.id for each in commit.snapshot.services_of_stack(stack) if rights.can_see(each)}
                    if not ids:
                        return
                    assigned = _assigned_tasks(e.object for e in commit.events if e.action != "delete")
                    self._request_logs(commit.snapshot, subscription, (t for t in assigned if t.service_id in ids))
        except Overrun as error:
            failure = error
        finally:
            subscription.end(failure)

    async def _follow(self, subscription: _Subscription, service_ids: Sequence[str], rights: Rights) -> None:
        """Add newly assigned tasks to a `follow` subscription, for as long as its services exist for the reader."""
        failure: SwarmError | None = None
        selectors = [Selector("task", "service", id) for id in service_ids]
        snapshot, commits = self._store.view_and_watch((), selectors=selectors)
        try:
            with commits:
                tasks = _assigned_tasks(t for id in service_ids for t in snapshot.tasks_of_service(id))
                self._request_logs(snapshot, subscription, tasks)
                async for commit in commits:
                    snapshot = commit.snapshot
                    if any(s is None or not rights.can_see(s) for s in map(snapshot.service, service_ids)):
                        return
                    tasks = _assigned_tasks(e.object for e in commit.events if e.action != "delete")
                    self._request_logs(snapshot, subscription, tasks)
        except Overrun as error:
            failure = error
        finally:
            # End the stream however this task ended, so that the reader does not wait forever.
            subscription.end(failure)

    def _send(self, node_id: str, instruction: pb.LogSubscription) -> bool:
        listener = self._listeners.get(node_id)
        if listener is None:
            return False
        if listener.qsize() >= SUBSCRIPTIONS_QUEUED_MAX:
            self._drop(node_id, listener)
            return False
        listener.put_nowait(instruction)
        return True

    def _send_path_query(self, node_id: str, query: needs_pb2.PathQuery) -> bool:
        return node_id in self._path_query_nodes and self._send(node_id, pb.LogSubscription(question=query))

    def can_relay(self, node_id: str) -> bool:
        return node_id in self._relay_nodes

    def invite(self, node_id: str, invitation: pb.RelayInvitation) -> bool:
        """Ask a node to dial a manager; return whether the request is on its way."""
        return self.can_relay(node_id) and self._send(node_id, pb.LogSubscription(relay=invitation))

    def request_handover(self, node_id: str) -> bool:
        """Ask a node to hand over its logs; return whether the request is on its way."""
        return node_id in self._searching_nodes and self._send(node_id, pb.LogSubscription(hand_over=True))

    def end_all(self) -> None:
        """End every stream after leadership is lost, so that clients and nodes reconnect to the new leader.

        Readers get an error, because their logs are incomplete.
        """
        for subscription in self._subscriptions.values():
            subscription.end(Unavailable("the leader changed while logs were read", remedy="Request the logs again."))
        for node_id, listener in list(self._listeners.items()):
            self._drop(node_id, listener)

    # -- the node's side

    async def listen(
        self, node_id: str, *, answers_paths: bool = False, answers_relays: bool = False, searches: bool = False
    ) -> AsyncIterator[pb.LogSubscription]:
        """Yield the node's subscription instructions. A second call by the same node ends the first."""
        if (old := self._listeners.get(node_id)) is not None:
            self._drop(node_id, old)
        # One slot more than the bound, so that the end marker always fits.
        instructions: asyncio.Queue[pb.LogSubscription | None] = asyncio.Queue(SUBSCRIPTIONS_QUEUED_MAX + 1)
        self._listeners[node_id] = instructions
        if answers_paths:
            self._path_query_nodes.add(node_id)
        if answers_relays:
            self._relay_nodes.add(node_id)
        if searches:
            self._searching_nodes.add(node_id)
        self._resubscribe(node_id)
        try:
            while (instruction := await instructions.get()) is not None:
                yield instruction
        finally:
            if self._listeners.get(node_id) is instructions:
                self._drop(node_id, instructions)

    def _resubscribe(self, node_id: str) -> None:
        """When a node connects, send it the subscriptions that wait for it or that follow its tasks."""
        node_task_ids = {task.id for task in self._store.view.tasks_of_node(node_id)}
        for subscription in self._subscriptions.values():
            if (awaited := subscription.awaited.pop(node_id, None)) is not None:
                self._deliver(subscription, node_id, awaited)
                self._end_when_complete(subscription)
                continue
            if subscription.options.follow and node_id not in subscription.publishing:
                for task_id in sorted(subscription.task_ids & node_task_ids):
                    options = subscription.resume_options(task_id)
                    instruction = pb.LogSubscription(id=subscription.id, task_ids=[task_id], options=options)
                    self._deliver(subscription, node_id, instruction)

    def _drop(self, node_id: str, listener: asyncio.Queue[pb.LogSubscription | None]) -> None:
        listener.put_nowait(None)
        self._listeners.pop(node_id, None)
        self._path_query_nodes.discard(node_id)
        self._relay_nodes.discard(node_id)
        self._searching_nodes.discard(node_id)
        for subscription in self._subscriptions.values():
            if node_id in subscription.publishing:
                subscription.add_note(_note(self._store.view, node_id, "has lost its connection: logs may be missing"))
                self._finish_publishing(subscription, node_id)

    async def publish(self, node_id: str, messages: AsyncIterator[pb.PublishLogsMessage]) -> None:
        """Forward lines to their subscriptions. Lines of tasks that do not belong to the node are dropped."""
        async for message in messages:
            check_caller()
            subscription = self._subscriptions.get(message.subscription_id)
            if subscription is None:
                raise NotFound("this log subscription has no reader any more")
            search = subscription.search
            for line in message.messages:
                if search is not None and (accepted := search.accept(self._store.view, node_id, line)) is not None:
                    for each in accepted:
                        await subscription.put(each)
                    continue
                task = self._store.view.task(line.task_id)
                if line.task_id not in subscription.task_ids or (task is not None and task.node_id != node_id):
                    log.warning(
                        "rejected logs of a task that is not on the sending node", node=node_id, task=line.task_id
                    )
                    continue
                line.node_id, line.reached = node_id, 0.0
                for field in ("source", "gap", "plan"):
                    line.ClearField(field)
                await subscription.put(line)
            if message.done:
                self._finish_publishing(subscription, node_id)
                if subscription.options.until_exit and not subscription.publishing and not subscription.awaited:
                    subscription.end()

    def _finish_publishing(self, subscription: _Subscription, node_id: str) -> None:
        subscription.publishing.discard(node_id)
        if subscription.search is not None:
            subscription.add_notes(subscription.search.finish(node_id))
        self._end_when_complete(subscription)

    def _end_when_complete(self, subscription: _Subscription) -> None:
        if not subscription.publishing and not subscription.awaited and not subscription.options.follow:
            subscription.end()


def _check_request(request: pb.SubscribeLogsRequest) -> None:
    search, options = request.search, request.options
    if not (request.service_ids or request.task_ids or search.name or search.stack):
        raise InvalidArgument("no service or task given", remedy="Name a service or a task.")
    if options.text and not request.HasField("search"):
        raise InvalidArgument("a text was given without a search", remedy="Set `search` in the request.")
    if search.release and options.follow:
        raise InvalidArgument("the logs of one release cannot be followed", remedy="Leave out one of the two.")
    check_search(options.text, options.context)


def _keep_one_subject(request: pb.SubscribeLogsRequest) -> None:
    if request.service_ids or request.task_ids:
        if request.HasField("search"):
            request.search.name = request.search.stack = ""
    elif request.search.name:
        request.search.stack = ""


def _instructions(
    snapshot: Snapshot, subscription: _Subscription, tasks: Iterable[Task]
) -> dict[str, pb.LogSubscription]:
    """Add the tasks that are new to the subscription, and return an instruction for each of their nodes.

    A rejected task never ran, so it has no logs. A task that is being prepared has no container yet, and only a
    subscription with `follow` waits for it.
    """
    by_node: dict[str, list[str]] = {}
    for task in tasks:
        is_too_early = task.state < TaskState.READY and not subscription.options.follow
        has_run = task.node_id and task.state is not TaskState.REJECTED and not is_too_early
        if (container := subscription.options.container) and not _has_container(snapshot, task, container):
            continue
        if has_run and task.id not in subscription.task_ids:
            subscription.task_ids.add(task.id)
            by_node.setdefault(task.node_id, []).append(task.id)
    return {
        node_id: pb.LogSubscription(id=subscription.id, task_ids=task_ids, options=subscription.options)
        for node_id, task_ids in by_node.items()
    }


def _missing_logs_note(snapshot: Snapshot, node_id: str) -> pb.LogMessage:
    return _note(snapshot, node_id, "is not connected: its logs are missing")


def _note(snapshot: Snapshot, node_id: str, text: str) -> pb.LogMessage:
    node = snapshot.node(node_id)
    name = node.description.hostname if node is not None and node.description.hostname else node_id
    return pb.LogMessage(node_id=node_id, note=f"node {name} {text}")


def _assigned_tasks(subjects: Iterable[Object]) -> list[Task]:
    return [subject for subject in subjects if isinstance(subject, Task) and subject.state >= TaskState.ASSIGNED]


def _requested_tasks(snapshot: Snapshot, service_ids: Sequence[str], task_ids: Sequence[str]) -> list[Task]:
    """Return the services' tasks plus the named tasks. Raises NotFound if a name is unknown or ambiguous."""
    tasks = [task for service_id in service_ids for task in snapshot.tasks_of_service(service_id)]
    # A removed node cannot be asked. A search finds what it has handed over, or says that its logs are lost.
    tasks = [task for task in tasks if not task.node_id or snapshot.node(task.node_id) is not None]
    for reference in task_ids:
        matches = find_tasks(snapshot, [reference])
        if not matches:
            raise NotFound(f"no such task: {reference}")
        if len(matches) > 1:
            raise NotFound(f"{reference} is ambiguous: it matches {len(matches)} tasks")
        tasks += matches
    return tasks


def _check_container(
    snapshot: Snapshot, request: pb.SubscribeLogsRequest, service_ids: Sequence[str], tasks: Sequence[Task]
) -> None:
    """Raise InvalidArgument unless a task has the container, or a service's next tasks will."""
    specs = [service.spec for service in filter(None, map(snapshot.service, service_ids))]
    revisions = list(filter(None, map(snapshot.revision, dict.fromkeys(task.revision_id for task in tasks))))
    subject = f"service {specs[0].name}" if specs else f"task {task_name(snapshot, tasks[0])}"
    templates = [*(spec.task_template for spec in specs), *(revision.task_template for revision in revisions)]
    check_container_name(request.options.container, templates, subject)


def _has_container(snapshot: Snapshot, task: Task, name: str) -> bool:
    revision = snapshot.revision_of(task)
    return revision is not None and name in container_names(revision.task_template)


class LogsServicer(logs_pb2_grpc.LogsServicer):
    def __init__(self, broker: LogBroker, consensus: Consensus) -> None:
        self._broker = broker
        self._consensus = consensus

    async def SubscribeLogs(self, request: pb.SubscribeLogsRequest, context: Any) -> AsyncIterator[pb.LogMessage]:
        await self._consensus.read_barrier()
        async for line in self._broker.subscribe(request):
            yield line


class LogBrokerServicer(logs_pb2_grpc.LogBrokerServicer):
    """The agent-facing logs API. The node is identified by its certificate."""

    def __init__(
        self, broker: LogBroker, receive_logs: Callable[[str, AsyncIterator[pb.HandOverLogsMessage]], Awaitable[None]]
    ) -> None:
        self._broker = broker
        self._receive_logs = receive_logs

    async def ListenSubscriptions(
        self, request: pb.ListenSubscriptionsRequest, context: Any
    ) -> AsyncIterator[pb.LogSubscription]:
        async for instruction in self._broker.listen(
            current_caller().node_id,
            answers_paths=request.answers_paths,
            answers_relays=request.answers_relays,
            searches=request.searches,
        ):
            yield instruction

    async def PublishLogs(
        self, request_iterator: AsyncIterator[pb.PublishLogsMessage], context: Any
    ) -> pb.PublishLogsResponse:
        await self._broker.publish(current_caller().node_id, request_iterator)
        return pb.PublishLogsResponse()

    async def HandOverLogs(
        self, request_iterator: AsyncIterator[pb.HandOverLogsMessage], context: Any
    ) -> pb.HandOverLogsResponse:
        await self._receive_logs(current_caller().node_id, request_iterator)
        return pb.HandOverLogsResponse()

    async def AnswerPaths(self, request: needs_pb2.PathQueryResult, context: Any) -> needs_pb2.AnswerPathsResponse:
        self._broker.questions.record_answer(current_caller().node_id, request)
        return needs_pb2.AnswerPathsResponse()
