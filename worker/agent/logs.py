"""Publish the logs of this node's tasks to the managers that subscribe to them.

Path queries and invitations to relayed streams arrive on the same stream, and go to `path_queries.py` and `relay/`.
"""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from itertools import islice

from pyswarm.common.concurrency.dedicated_task import run_in_dedicated_task
from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rules.tasks.log_deduplication import split_into_lines
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import logs_pb2 as pb
from pyswarm.proto.v1 import logs_pb2_grpc
from pyswarm.worker.agent.interfaces import RelayPort
from pyswarm.worker.agent.log_merging import NodeTasks, TaskLogReader
from pyswarm.worker.agent.log_reading import ContainerWaiter
from pyswarm.worker.agent.path_queries import PathQueryHandler
from pyswarm.worker.agent.stored_logs import StoredLogs, filtered, search_stored_logs
from pyswarm.worker.runtime.port import RuntimePort

log = get_logger(__name__)

RETRY_SECONDS = 1.0
MESSAGES_AHEAD_MAX = 2
"""How many messages, of about 1 MiB each, are read ahead. A slow reader blocks the publisher, never the container."""
BATCH_LINES_MAX = 500
"""Maximum lines per message for managers or clients that process them one by one."""


class LogPublisher:
    """Listens for subscriptions and serves each in a task of its own."""

    def __init__(
        self,
        *,
        pool: ManagerPool,
        runtime: RuntimePort,
        tasks: NodeTasks,
        has_contact: asyncio.Event,
        relay: RelayPort | None = None,
        paths: NodePaths | None = None,
        stored: StoredLogs | None = None,
    ) -> None:
        """`has_contact` is set while this node has a session; without one it gets no subscriptions.

        A node that uses Docker Engine has no `stored` logs: it only reads those of the tasks that the managers name.
        """
        self._stored = stored
        self._pool = pool
        self._has_contact = has_contact
        self._waiter = ContainerWaiter(runtime)
        self._reader = TaskLogReader(runtime, self._waiter, tasks)
        self._paths = PathQueryHandler(paths)
        self._relay = relay

    async def run(self) -> None:
        """Listen until cancelled; when the connection is lost, subscriptions end and managers ask again."""
        while True:
            await self._has_contact.wait()
            try:
                # When the session moves on to another manager, a stream that was only being opened is cancelled.
                await run_in_dedicated_task(self._listen, name="log-subscriptions")
            except* SwarmError as group:
                log.debug("not listening for log subscriptions", reason=str(group.exceptions[0]))
            await asyncio.sleep(RETRY_SECONDS)

    async def _listen(self) -> None:
        serving: dict[str, set[asyncio.Task[None]]] = {}
        stub = logs_pb2_grpc.LogBrokerStub(self._pool.channel())
        request = pb.ListenSubscriptionsRequest(answers_paths=True, answers_relays=self._relay is not None)
        request.searches = True
        async with asyncio.TaskGroup() as group:
            waiter = group.create_task(self._waiter.run(), name="log-arrivals")
            try:
                async for subscription in stub.ListenSubscriptions(request):
                    if subscription.HasField("relay") and self._relay is not None:
                        self._relay.invite(subscription.relay.address, subscription.relay.stream_id)
                        continue
                    if subscription.HasField("question"):
                        group.create_task(self._paths.answer(subscription.question, stub), name="answer-paths")
                        continue
                    if subscription.hand_over and self._stored is not None:
                        group.create_task(self._stored.hand_over(), name="hand-over-logs")
                        continue
                    if subscription.close:
                        for task in serving.pop(subscription.id, ()):
                            task.cancel()
                        continue
                    task = group.create_task(self._serve(stub, subscription), name=f"logs-{subscription.id}")
                    serving.setdefault(subscription.id, set()).add(task)
                    task.add_done_callback(partial(_forget, serving, subscription.id))
            finally:
                waiter.cancel()
                for tasks in serving.values():
                    for task in tasks:
                        task.cancel()

    async def _serve(self, stub: "logs_pb2_grpc.LogBrokerAsyncStub", subscription: pb.LogSubscription) -> None:
        ready: asyncio.Queue[pb.LogMessage | None] = asyncio.Queue(MESSAGES_AHEAD_MAX)
        try:
            async with asyncio.TaskGroup() as group:
                reader = group.create_task(self._read_all(subscription, ready), name="read-logs")
                await stub.PublishLogs(_messages(subscription, ready))
                reader.cancel()
        except* NotFound:
            log.debug("the log subscription has no reader any more", subscription=subscription.id)
        except* Exception as errors:  # noqa: BLE001 - one subscription's failure must not stop the agent
            log.warning("failed to publish logs", subscription=subscription.id, reason=first_error(errors))

    async def _read_all(self, subscription: pb.LogSubscription, ready: asyncio.Queue[pb.LogMessage | None]) -> None:
        if (options := await search_stored_logs(self._stored, subscription, ready.put)) is not None:
            emit = filtered(options, ready.put)
            async with asyncio.TaskGroup() as group:
                for task_id in subscription.task_ids:
                    group.create_task(self._reader.read(task_id, options, emit), name=f"read-{task_id}")
        await ready.put(None)


async def _messages(
    subscription: pb.LogSubscription, ready: asyncio.Queue[pb.LogMessage | None]
) -> AsyncIterator[pb.PublishLogsMessage]:
    while (message := await ready.get()) is not None:
        lines = iter([message] if message.note or subscription.options.in_pieces else split_into_lines(message))
        while messages := [*islice(lines, BATCH_LINES_MAX)]:
            yield pb.PublishLogsMessage(subscription_id=subscription.id, messages=messages)
    yield pb.PublishLogsMessage(subscription_id=subscription.id, done=True)


def _forget(serving: dict[str, set[asyncio.Task[None]]], subscription_id: str, ended: asyncio.Task[None]) -> None:
    """Forget a finished publisher, because managers close only the subscriptions that are still active."""
    tasks = serving.get(subscription_id, set())
    tasks.discard(ended)
    if not tasks:
        serving.pop(subscription_id, None)
