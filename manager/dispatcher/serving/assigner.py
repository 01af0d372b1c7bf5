"""Send a node's assignments to its agent whenever they change: the complete set first, then incremental updates.

The node's tasks are recomputed only when one of them has changed, not for network updates. messages.py encodes the
result and session.py writes it to the stream.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from pyswarm.manager.dispatcher.assignments import NO_DIFFERENCE, Assignments, assignments_of, difference
from pyswarm.manager.dispatcher.heard import Heard
from pyswarm.manager.dispatcher.serving.hub import DispatcherEdge
from pyswarm.manager.dispatcher.serving.image_watch import Listener
from pyswarm.manager.dispatcher.serving.messages import Due, assignments_messages
from pyswarm.manager.dispatcher.serving.network_watch import Cause
from pyswarm.proto.v1 import dispatcher_pb2 as pb


class Assigner:
    """Create it after the session is registered."""

    def __init__(
        self, edge: DispatcherEdge, node_id: str, session_id: str, kinds: Collection[str], layers_port: int = 0
    ) -> None:
        """`kinds` are the assignment kinds that the agent supports; `layers_port` is where it serves images
        to peers.
        """
        self._edge = edge
        self._node_id = node_id
        self._session_id = session_id
        self._kinds = kinds
        self._layers_port = layers_port
        self._images: Listener | None = None
        node = edge.store.view.node(node_id)
        self._registered_at = node.version if node is not None else 0
        self.told = Assignments()
        self.woken = asyncio.Event()
        """Set while there may be something to send."""
        self._heard = Heard(node_id, kinds)
        self._sequence = 0
        self._have_tasks_changed = True
        self._is_urgent = asyncio.Event()
        self._is_due = asyncio.Event()
        """Set while there is more to send than throttled network updates, or when their send slot has come."""
        self._is_due.set()
        self._turn = float("-inf")

    async def run(self, say: Callable[[pb.SessionResponse, bool], Awaitable[None]]) -> None:
        """Pass each message to `send`, with whether it is the last of its parts, until cancelled."""
        edge = self._edge
        with self.listening():
            while True:
                async with edge.turns:
                    due = self.look()
                    parts = assignments_messages(due, edge.specs, self._kinds) if due is not None else iter(())
                    part = next(parts, None)
                    await asyncio.sleep(0)
                while part is not None and part.assignments.is_continued:
                    await say(part, False)
                    async with edge.turns:
                        part = next(parts)
                        await asyncio.sleep(0)
                if part is not None:
                    await say(part, True)
                    del due, parts, part  # thousands of sessions wait here
                    await self._rest(edge.assignments_apart_seconds)
                await self.woken.wait()
                await self._stand_in_line()

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Subscribe to wake-ups, and register as a session whose receipts stopping tasks wait for."""
        networks, who = self._edge.networks, (self._node_id, self._session_id)
        stop = self._edge.listen(self._node_id, self._hear)
        networks.releases.opened(*who)
        if not self._heard.knows_networks:
            networks.release(networks.releases.closed(*who))
        if "image" in self._kinds:
            self._images = self._edge.images.opened(self._node_id, self._layers_port)
        else:
            self._edge.images.older.add(self._node_id)
        try:
            yield
        finally:
            stop()
            if self._images is not None:
                self._edge.images.closed(self._images)
            networks.release(networks.releases.closed(*who))

    def look(self) -> Due | None:
        """Return what to send to the agent now, and record it as sent."""
        self.woken.clear()
        self._is_urgent.clear()
        table, releases = self._edge.networks.table, self._edge.networks.releases
        if table.seen.version < self._registered_at or self._heard.must_wait(table):
            return None
        self._is_due.clear()
        changed = NO_DIFFERENCE
        if self._have_tasks_changed:
            self._have_tasks_changed = False
            now = assignments_of(table.seen, self._node_id, told=self.told, held=releases.held_on(self._node_id))
            changed, self.told = difference(self.told, now), now
            if self._images is not None:
                needs, gone = self._edge.images.look(self._images, table.seen, now.tasks.values())
                changed = replace(changed, needs=(*changed.needs, *needs), remove_needs=(*changed.remove_needs, *gone))
        untold = self._heard.catch_up(table)
        wants_receipt = releases.ask(self._node_id, self._session_id, self._sequence + 1)
        if self._sequence and not (changed or untold or wants_receipt):
            return None
        self._sequence += 1
        return Due(self._sequence, changed, untold, wants_receipt)

    def received(self, sequence: int) -> None:
        """Take the agent's receipt."""
        networks = self._edge.networks
        networks.release(networks.releases.received(self._node_id, self._session_id, sequence))

    def _hear(self, cause: Cause) -> None:
        self._have_tasks_changed |= cause is Cause.TASKS or cause is Cause.RELEASE
        if cause is Cause.LEAVING or cause is Cause.RELEASE:
            self._is_urgent.set()
        if cause is not Cause.NETWORKS:
            self._is_due.set()
        self.woken.set()

    async def _stand_in_line(self) -> None:
        """Wait for a send slot, or until there is more than network updates to send. A reserved slot outlasts other
        messages.
        """
        if self._is_due.is_set():
            return
        if self._turn <= (now := asyncio.get_running_loop().time()):
            self._turn = self._edge.networks.line.next_turn(now=now)
        if self._turn > now:
            await _until(self._is_due, seconds_max=self._turn - now)

    async def _rest(self, seconds: float) -> None:
        """Wait up to `seconds` to batch more changes, unless a task is waiting to stop."""
        await _until(self._is_urgent, seconds_max=seconds)


async def _until(event: asyncio.Event, *, seconds_max: float) -> None:
    timer = asyncio.get_running_loop().call_later(seconds_max, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
