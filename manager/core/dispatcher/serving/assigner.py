"""Send a node's assignments to its agent whenever they change: the complete set first, then incremental updates.

An agent that resumes a session gets only the part of the complete set that it lacks. The node's tasks are recomputed
only when one of them has changed, not for network updates. messages.py encodes the result and session.py writes it to
the stream.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import (
    NO_DIFFERENCE,
    Assignments,
    assignments_of,
    difference,
    log_scopes_of_new_tasks,
    with_final_updates,
)
from pyswarm.manager.core.dispatcher.networks.sent_networks import SentNetworks
from pyswarm.manager.core.dispatcher.resume import digests_of, stored_statuses, without_unchanged
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.image_watch import ImageSession
from pyswarm.manager.core.dispatcher.serving.messages import PendingMessage, assignments_messages
from pyswarm.manager.core.dispatcher.serving.network_watch import WakeReason
from pyswarm.proto.v1 import dispatcher_pb2 as pb

INVENTORY_WAIT_SECONDS = 120.0
"""A node that cannot answer queries still gets its tasks after this time."""


class Assigner:
    """Sends the assignments of one session. Create it after the session is registered."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        node_id: str,
        session_id: str,
        kinds: Collection[str],
        layers_port: int = 0,
        held: Mapping[str, int] = {},
    ) -> None:
        """`kinds` are the assignment kinds that the agent supports; `layers_port` is where it serves images to peers.
        `held` are the digests of what it has from earlier sessions.
        """
        self._dispatcher = dispatcher
        self._node_id = node_id
        self._session_id = session_id
        self._kinds = kinds
        self._layers_port = layers_port
        self._images: ImageSession | None = None
        node = dispatcher.store.view.node(node_id)
        self._registered_at = node.version if node is not None else 0
        self.sent = Assignments()
        self.woken = asyncio.Event()
        """Set while there may be something to send."""
        self._sent_networks = SentNetworks(node_id, held)
        self._resume_digests = held
        """The digests of what the agent has from earlier sessions. Cleared once the first message is built."""
        self._sequence = 0
        self._have_tasks_changed = True
        self._is_urgent = asyncio.Event()
        self._is_due = asyncio.Event()
        """Set while there is more to send than throttled network updates, or when their send slot has come."""
        self._is_due.set()
        self._slot_at = float("-inf")

    async def run(self, send: Callable[[pb.SessionResponse, bool], Awaitable[None]]) -> None:
        """Call `send(part, is_last_part)` for each part of each message, until cancelled."""
        dispatcher = self._dispatcher
        await self._wait_for_inventory()
        with self.listening():
            while True:
                async with dispatcher.assigner_slots:
                    message = self.next_message()
                    parts = assignments_messages(message, dispatcher.specs, self._kinds) if message else iter(())
                    part = next(parts, None)
                    await asyncio.sleep(0)
                while part is not None and part.assignments.is_continued:
                    await send(part, False)
                    async with dispatcher.assigner_slots:
                        part = next(parts)
                        await asyncio.sleep(0)
                if part is not None:
                    await send(part, True)
                    del message, parts, part  # free the memory: thousands of sessions wait here
                    await self._pause(dispatcher.assignment_interval_seconds)
                await self.woken.wait()
                await self._throttle()

    async def _wait_for_inventory(self) -> None:
        """Restored managers must learn the node's tasks first, because the agent removes unassigned ones."""
        store = self._dispatcher.store
        with suppress(TimeoutError):
            async with asyncio.timeout(INVENTORY_WAIT_SECONDS):
                while (node := store.view.node(self._node_id)) is not None and node.inventory.is_awaited:
                    await store.wait_for_change(store.view.version, ["node"])

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Subscribe to wake-ups, and register as a session whose receipts stopping tasks wait for."""
        networks, session = self._dispatcher.networks, (self._node_id, self._session_id)
        stop = self._dispatcher.listen(self._node_id, self._on_wake)
        networks.releases.opened(*session)
        self._images = self._dispatcher.images.opened(self._node_id, self._layers_port)
        try:
            yield
        finally:
            stop()
            self._dispatcher.images.closed(self._images)
            networks.release(networks.releases.closed(*session))

    def next_message(self) -> PendingMessage | None:
        """Return what to send to the agent now, and record it as sent."""
        self.woken.clear()
        self._is_urgent.clear()
        table, releases = self._dispatcher.networks.table, self._dispatcher.networks.releases
        if table.snapshot.version < self._registered_at or self._sent_networks.must_wait(table):
            return None
        self._is_due.clear()
        changed = NO_DIFFERENCE
        if self._have_tasks_changed:
            self._have_tasks_changed = False
            current = assignments_of(
                table.snapshot,
                self._node_id,
                sent=self.sent,
                held=releases.held_on(self._node_id),
                floating=self._dispatcher.floating.get(self._node_id),
                jobs=self._dispatcher.jobs.on(table.snapshot, self._node_id),
            )
            if self._sequence and not current.tasks.keys() <= self.sent.tasks.keys():
                self._dispatcher.count_placement_message()
            changed = with_final_updates(table.snapshot, self.sent, difference(self.sent, current))
            self.sent = current
            if self._images is not None:
                needs, gone = self._dispatcher.images.next_update(self._images, table.snapshot, current.tasks.values())
                changed = replace(changed, needs=(*changed.needs, *needs), remove_needs=(*changed.remove_needs, *gone))
        network_update = self._sent_networks.catch_up(table)
        wants_receipt = releases.request_receipt(self._node_id, self._session_id, self._sequence + 1)
        if self._sequence and not (changed or network_update or wants_receipt):
            return None
        self._sequence += 1
        message = PendingMessage(
            self._sequence,
            changed,
            network_update,
            wants_receipt,
            log_scopes=log_scopes_of_new_tasks(table.snapshot, changed.update),
        )
        if self._resume_digests:
            message = replace(
                message,
                changed=without_unchanged(changed, self._resume_digests),
                is_resumed=True,
                stored_statuses=stored_statuses(self.sent.tasks.values()),
            )
            self._resume_digests = {}
        if message.changed:
            message = replace(message, digests=digests_of(message.changed))
        return message

    def received(self, sequence: int) -> None:
        """Record the agent's receipt for all messages up to `sequence`."""
        networks = self._dispatcher.networks
        networks.release(networks.releases.received(self._node_id, self._session_id, sequence))

    def _on_wake(self, cause: WakeReason) -> None:
        self._have_tasks_changed |= cause is WakeReason.TASKS or cause is WakeReason.RELEASE
        if cause is WakeReason.LEAVING or cause is WakeReason.RELEASE:
            self._is_urgent.set()
        if cause is not WakeReason.NETWORKS:
            self._is_due.set()
        self.woken.set()

    async def _throttle(self) -> None:
        """Wait for a send slot, or until there is more than network updates to send.

        A session holds one slot at a time. If the last message was sent ahead of its slot, wait for that slot to pass
        before reserving another, and deduct the time spent from the next wait.
        """
        now = asyncio.get_running_loop().time
        started_at = now()
        if not await self._is_due_by(self._slot_at):
            waited = now() - started_at
            self._slot_at = self._dispatcher.networks.throttle.reserve_slot(now=now())
            await self._is_due_by(self._slot_at - waited)

    async def _is_due_by(self, deadline: float) -> bool:
        if not self._is_due.is_set() and deadline > asyncio.get_running_loop().time():
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._is_due.wait()
        return self._is_due.is_set()

    async def _pause(self, seconds: float) -> None:
        """Wait up to `seconds` to batch more changes, unless a task is waiting to stop."""
        timer = asyncio.get_running_loop().call_later(seconds, self._is_urgent.set)
        try:
            await self._is_urgent.wait()
        finally:
            timer.cancel()
