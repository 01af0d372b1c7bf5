"""The leader's loop that adjusts the replica counts of autoscaled services. decision.py decides.

While no service is autoscaled, the loop has no timer: it waits for the first `Scale` to be stored.
"""

import asyncio
from functools import partial

from pyswarm.common.clock import Clock
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.steps import log_decision
from pyswarm.manager.features.autoscaling.decision import PERIOD_SECONDS, AutoscaleState, AutoscaleStatus, decide_scale
from pyswarm.manager.features.usage.port import UsageSource
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Scale


class Autoscaler:
    """Runs for one term of leadership."""

    def __init__(
        self,
        statuses: dict[str, AutoscaleStatus],
        *,
        store: Store,
        writer: Writer,
        clock: Clock,
        usage: UsageSource,
        offload: Offload = run_inline,
    ) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._usage = usage
        self._offload = offload
        self._states: dict[str, AutoscaleState] = {}
        self.statuses = statuses
        """The last decision on each service, by its id."""

    async def run(self, failures: LoopFailures) -> None:
        while True:
            snapshot, started_at = self._store.view, self._clock.monotonic()
            for service_id in [id for id in self._states if snapshot.find(Scale, id) is None]:
                del self._states[service_id], self.statuses[service_id]
            if not snapshot.count("scale"):
                await self._store.wait_for_change(snapshot.version, ["scale"])
                continue
            for scale in snapshot.all(Scale):
                with failures.isolate("service", scale.id):
                    await self._decide(scale.id)
                await asyncio.sleep(0)  # heartbeats and API requests must not wait for all services
            elapsed = self._clock.monotonic() - started_at
            await asyncio.sleep(max(PERIOD_SECONDS - elapsed, PERIOD_SECONDS / 2))

    async def _decide(self, service_id: str) -> None:
        usage = await self._usage.mean_usage(service_id)
        snapshot = self._store.view
        service = snapshot.service(service_id)
        if service is None or service.spec.autoscale is None:
            return
        state, now, monotonic = self._states.get(service_id), self._clock.now(), self._clock.monotonic()
        decide = partial(decide_scale, snapshot, service, usage, state, now=now, monotonic=monotonic)
        decision = await self._offload(decide, tasks=snapshot.count_of_service(service_id))
        await self._writer.write(decision.plan.changes)
        log_decision(decision.plan, subject=service_id)
        self._states[service_id], self.statuses[service_id] = decision.state, decision.status
