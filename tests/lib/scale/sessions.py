"""A leader's real dispatcher and its agent sessions in one process, without connections or other control loops.

For tests on a virtual clock, and for measuring what sending assignments costs the leader.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any

from lib.managers.features import FEATURES
from lib.managers.strict_failures import StrictFailureLog
from lib.network.expected_views import ALL_KINDS
from lib.raft.single_node import SingleNodeConsensus
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.servicer import DispatcherServicer
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2

Hear = Callable[[pb.AssignmentsMessage], None]


class LoopClock:
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    monotonic = now


class SettableClock:
    """A machine's clock on the event loop's time, with a wall time that is wrong by `offset`."""

    def __init__(self, offset: float = 0.0) -> None:
        self.offset = offset

    def now(self) -> float:
        return 1_700_000_000.0 + self.monotonic() + self.offset

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()


class Leader:
    """`group` runs the dispatcher and the sessions."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.store = Store()
        self.entropy = SeededEntropy(1)
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=LoopClock(), entropy=self.entropy)
        self.edge: Dispatcher | None = None
        self.servicer = DispatcherServicer(lambda: self.edge)
        self.failure_log: FailureLog = StrictFailureLog()
        self._group = group
        self._running: list[asyncio.Task[None]] = []
        self._lines: dict[str, AgentSession] = {}

    async def write(self, *objects: Object) -> None:
        """Store the objects, whatever is there."""
        found = [(each, self.store.view.find(type(each), each.id)) for each in objects]
        changes = [Update(replace(each, version=old.version)) if old else Create(each) for each, old in found]
        await self.writer.write_batch(changes)

    async def lead(self, clock: Clock | None = None) -> None:
        """Be a new leader: the sessions with the one before end."""
        await self.stop()
        self.edge = Dispatcher(
            store=self.store, writer=self.writer, clock=clock or LoopClock(), entropy=self.entropy, hooks=FEATURES
        )
        self._running.append(self._group.create_task(self.edge.run(self.failure_log)))
        await asyncio.sleep(0)

    async def restore(self, version: int, chunks: Iterable[bytes]) -> None:
        """Be the leader of a cluster that was restored from a backup: its log goes on from that version."""
        await self.stop()
        self.edge, self.store = None, Store()
        self.store.restore(version, chunks)
        self.consensus = SingleNodeConsensus(self.store)
        self.consensus._index = version
        self.writer = Writer(self.consensus, self.store, clock=LoopClock(), entropy=self.entropy)
        await self.lead()

    def start(self, agent: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        """Run an agent's part until this leader stops."""
        self._running.append(self._group.create_task(agent))
        return self._running[-1]

    async def stop(self) -> None:
        running, self._running = self._running, []
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)

    async def open(
        self,
        node_id: str,
        hear: Hear,
        *,
        description: NodeDescription | None = None,
        kinds: Collection[str] = ALL_KINDS,
        **opening: Any,
    ) -> "AgentSession":
        """Open a node's session. By default the node describes itself as it is stored.

        `opening`: further fields of the OpenSessionRequest.
        """
        node = self.store.view.node(node_id)
        assert node is not None
        description_message = to_message(description or node.description, types_pb2.NodeDescription)
        if (previous := self._lines.get(node_id)) is not None:  # the same agent, not a clone
            opening = {"previous_session_id": previous.session_id, "previous_requests": 2**32, **opening}
        self._lines[node_id] = line = AgentSession(node_id)
        line.send(
            pb.SessionRequest(open=pb.OpenSessionRequest(description=description_message, kinds=kinds, **opening))
        )
        line.life = self.start(line.live(self.servicer, hear))
        await line.is_open.wait()
        return line


class AgentSession:
    """The agent's end of a session."""

    life: "asyncio.Task[None]"

    def __init__(self, node_id: str) -> None:
        self.caller = Caller(node_id=node_id, role=Role.WORKER, expires_at=float("inf"))
        self.session_id = ""
        self.is_open = asyncio.Event()
        self._outbox: asyncio.Queue[pb.SessionRequest] = asyncio.Queue()

    def send(self, request: pb.SessionRequest) -> None:
        self._outbox.put_nowait(request)

    def send_receipt(self, sequence: int) -> None:
        self.send(pb.SessionRequest(receipt=pb.Receipt(sequence=sequence)))

    async def live(self, servicer: DispatcherServicer, hear: Hear) -> None:
        set_caller(self.caller)
        async for response in servicer.Session(self._requests(), None):
            if response.HasField("assignments"):
                hear(response.assignments)
            elif response.session.session_id:
                self.session_id = response.session.session_id
                self.is_open.set()

    async def _requests(self) -> AsyncIterator[pb.SessionRequest]:
        while True:
            yield await self._outbox.get()


@asynccontextmanager
async def leader_of(objects: Iterable[Object]) -> AsyncIterator[Leader]:
    """A manager that has stored the objects and does not lead yet."""
    async with asyncio.TaskGroup() as group:
        leader = Leader(group)
        await leader.write(*objects)
        try:
            yield leader
        finally:
            await leader.stop()


async def time_passes(seconds: float = 0.05) -> None:
    """On a virtual clock: everything that can happen within so long has happened."""
    await asyncio.sleep(seconds)
