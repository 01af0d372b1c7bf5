"""The leader's notification loop: detect problems, store incidents, and send messages and heartbeats.

The decisions are in firing.py, incidents.py and outbox.py. Each delivery is a task of its own, so that a destination
that hangs delays neither the evaluation nor the others.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.failures import LoopFailures, failure_cause
from pyswarm.manager.core.leader.runner import retry_transient
from pyswarm.manager.features.alerts import delivery
from pyswarm.manager.features.alerts.delivery import DeliveryResult, Message
from pyswarm.manager.features.alerts.destinations import record_delivery
from pyswarm.manager.features.alerts.firing import Tracker, alert_of, firing_alerts, resume, track
from pyswarm.manager.features.alerts.incidents import (
    CurrentIncident,
    current_incidents,
    destination_key,
    plan_incidents,
    remove_incidents,
)
from pyswarm.manager.features.alerts.messages import compose
from pyswarm.manager.features.alerts.outbox import due_notices, record_notices
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Destination, Incident

log = get_logger(__name__)

EVALUATION_SECONDS: Final = 15.0
DETECTION_TIMEOUT_SECONDS: Final = 60.0
HEARTBEAT_SECONDS: Final = 60.0
RETRY: Final = Backoff(first_seconds=15.0, cap_seconds=300.0)

Deliver = Callable[[Destination, Message], Awaitable[DeliveryResult]]


@dataclass
class _Attempts:
    """The deliveries to one destination. `next_at` is on the monotonic clock."""

    task: "asyncio.Task[None] | None" = None
    failure_count: int = 0
    next_at: float = float("-inf")


class Notifier:
    """Serves one term of leadership. `detect` gets the alerts of the stored incidents, and returns all problems."""

    def __init__(
        self,
        *,
        store: Store,
        writer: Writer,
        clock: Clock,
        entropy: Entropy,
        detect: Callable[[Sequence[Alert]], Awaitable[Sequence[Alert]]],
        read_barrier: Callable[[], Awaitable[object]],
        failures: LoopFailures,
        deliver: Deliver = delivery.deliver,
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._detect = detect
        self._read_barrier = read_barrier
        self._failures = failures
        self._deliver = deliver
        self._tracker: Tracker | None = None
        self._attempts: dict[str, _Attempts] = {}
        self._write_lock = asyncio.Lock()

    async def run(self) -> None:
        """Return when the last destination has been removed."""
        async with asyncio.TaskGroup() as group:
            while self._store.view.count("destination"):
                started_at = self._clock.monotonic()
                # A restart would cancel the deliveries in flight, and forget for how long problems have been pending.
                with self._failures.isolate(step="evaluation"):
                    self._start_deliveries(group, await retry_transient(self._evaluate, self._failures.feature))
                await asyncio.sleep(max(1.0, started_at + EVALUATION_SECONDS - self._clock.monotonic()))
        await self._commit_until_stored(remove_incidents)

    async def _evaluate(self) -> Mapping[str, CurrentIncident]:
        incidents = list(self._store.view.all(Incident))
        async with asyncio.timeout(DETECTION_TIMEOUT_SECONDS):
            problems = await self._detect([alert_of(i) for i in incidents if not i.ended_at and not i.alert_count])
        now = self._clock.now()
        self._tracker = track(self._tracker or resume(incidents, problems, now=now), problems, now=now)
        current = current_incidents(self._store.view, firing_alerts(self._tracker, now=now))
        await self._commit(lambda snapshot: plan_incidents(snapshot, current, now=now))
        # Another manager may have become the leader during a slow detection, and both would send.
        await self._read_barrier()
        return current

    def _start_deliveries(self, group: asyncio.TaskGroup, current: Mapping[str, CurrentIncident]) -> None:
        destinations = {destination_key(each): each for each in self._store.view.all(Destination) if not each.is_paused}
        self._attempts = {key: self._attempts.get(key) or _Attempts() for key in destinations}
        for key, destination in destinations.items():
            attempts = self._attempts[key]
            if (attempts.task is None or attempts.task.done()) and self._clock.monotonic() >= attempts.next_at:
                if destination.is_heartbeat:
                    sending = partial(self._send_heartbeat, destination, attempts)
                else:
                    sending = partial(self._send_message, destination, attempts, current)
                attempts.task = group.create_task(self._send_isolated(destination, sending), name="notification")

    async def _send_isolated(self, destination: Destination, send: Callable[[], Awaitable[None]]) -> None:
        try:
            await send()
        except Exception as error:
            log.exception("failed to send a notification; retrying", destination=destination.id)
            if (cause := failure_cause(error)) != destination.error:
                await self._record_result(destination, DeliveryResult(cause, "Report this bug."))

    async def _send_heartbeat(self, destination: Destination, attempts: _Attempts) -> None:
        attempts.next_at = self._clock.monotonic() + HEARTBEAT_SECONDS - EVALUATION_SECONDS / 2
        result = await self._deliver(destination, Message("", "", "info"))
        if result.error != destination.error or not destination.attempted_at:
            await self._record_result(destination, result)

    async def _send_message(
        self, destination: Destination, attempts: _Attempts, current: Mapping[str, CurrentIncident]
    ) -> None:
        snapshot, now = self._store.view, self._clock.now()
        if not (notices := due_notices(snapshot, destination, current, now=now)):
            return
        result = await self._deliver(destination, compose(snapshot, notices))
        if result.error:
            delay_seconds = RETRY.delay_seconds(attempts.failure_count, self._entropy.uniform(0, 1))
            attempts.failure_count += 1
            attempts.next_at = self._clock.monotonic() + delay_seconds
        else:
            attempts.failure_count = 0
            await self._commit_until_stored(lambda view: record_notices(view, destination, notices, composed_at=now))
        if not result.error or result.error != destination.error:
            await self._record_result(destination, result)

    async def _record_result(self, destination: Destination, result: DeliveryResult) -> None:
        if result.error:
            log.warning("failed to deliver a notification; retrying", destination=destination.id, reason=result.error)
        now = self._clock.now()
        await self._commit_until_stored(
            lambda snapshot: record_delivery(snapshot, destination, now=now, error=result.error, remedy=result.remedy)
        )

    async def _commit_until_stored(self, decide: Callable[[Snapshot], Plan]) -> None:
        """Retry the write, because a message whose delivery is not stored would be sent again."""
        await retry_transient(partial(self._commit, decide), self._failures.feature)

    async def _commit(self, decide: Callable[[Snapshot], Plan]) -> None:
        async with self._write_lock:
            changes = decide(self._store.view).changes
            if changes and (conflicted_parts := (await self._writer.write_batch(changes)).conflicted_parts):
                raise conflicted_parts[0].conflict
