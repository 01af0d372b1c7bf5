"""The leader's loop that adjusts the replica counts of autoscaled services. orchestrator/autoscale.py decides.

While no service is autoscaled, the loop has no timer: it waits for the first `Scale` to be stored.
"""

import asyncio
from contextlib import suppress
from functools import partial

from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.features.autoscaling.decision import PERIOD_SECONDS, AutoscaleState, AutoscaleStatus, decide_scale
from pyswarm.manager.features.usage.port import UsageSource
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import NotLeader, Unavailable
from pyswarm.proto.model.objects import Scale

log = get_logger(__name__)


class Autoscaler:
    """Runs for one term of leadership."""

    def __init__(
        self, *, store: Store, writer: Writer, clock: Clock, usage: UsageSource, offload: Offload = run_inline
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._usage = usage
        self._offload = offload
        self._states: dict[str, AutoscaleState] = {}
        self.statuses: dict[str, AutoscaleStatus] = {}
        """The last decision on each service, by its id."""

    async def run(self) -> None:
        while True:
            await self._wait_for_scales()
            started_at = self._clock.monotonic()
            try:
                await self._decide_all()
            except (NotLeader, Unavailable) as error:
                # Either quorum is temporarily missing, or leadership is lost and this loop will soon be cancelled.
                log.warning("failed to write an autoscaled replica count; retrying", reason=error.message)
            elapsed = self._clock.monotonic() - started_at
            await asyncio.sleep(max(PERIOD_SECONDS - elapsed, PERIOD_SECONDS / 2))

    async def _wait_for_scales(self) -> None:
        while True:
            snapshot, commits = self._store.view_and_watch(["scale"])
            with commits, suppress(Overrun):
                for service_id in [id for id in self._states if snapshot.find(Scale, id) is None]:
                    del self._states[service_id], self.statuses[service_id]
                if snapshot.count("scale"):
                    return
                await commits.next_batch()

    async def _decide_all(self) -> None:
        for scale in self._store.view.all(Scale):
            try:
                await self._decide(scale.id)
            except Conflict as conflict:
                # The service has changed. The next decision sees that.
                log.debug("decision overtaken", kind=conflict.kind, id=conflict.id)
            await asyncio.sleep(0)  # heartbeats and API requests must not wait for all services

    async def _decide(self, service_id: str) -> None:
        usage = await self._usage.mean_usage(service_id)
        snapshot = self._store.view
        service = snapshot.service(service_id)
        if service is None or service.spec.autoscale is None:
            return
        state, now, monotonic = self._states.get(service_id), self._clock.now(), self._clock.monotonic()
        decide = partial(decide_scale, snapshot, service, usage, state, now=now, monotonic=monotonic)
        decision = await self._offload(decide, tasks=snapshot.count_of_service(service_id))
        if decision.plan.changes:
            await self._writer.write(decision.plan.changes)
            log.info("decided", subject=service_id, changes=1, why=decision.plan.why)
        self._states[service_id], self.statuses[service_id] = decision.state, decision.status
