"""The leader's two loops for routes: one commits what proxy_plan.py decides, the other manages certificates.

Until a cluster has had a route, they only wait for the proxy's network.
"""

import asyncio
import math
from functools import partial
from typing import Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.manager.core.isolation import Isolate
from pyswarm.manager.core.leader.failures import RETRY_FAILED_SECONDS, LoopFailures
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.core.references.proxy_network import attached_services, has_routes
from pyswarm.manager.features.routes.certificates.loop import manage_certificates
from pyswarm.manager.features.routes.handover import pending_handovers
from pyswarm.manager.features.routes.proxy_plan import ProxyPlan, plan_proxy
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.features.routes.task_pools import is_sticky, seconds_until_stable
from pyswarm.manager.store.kinds import YES, Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Selector, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.routes import PROXY_NAME, Proxy

log = get_logger(__name__)

RELOAD_SECONDS: Final = 2.0
"""Minimum time between proxy updates. Each starts an HAProxy process, and old ones stay for their connections."""

PAUSE_SECONDS: Final = 0.25
"""The minimum interval between two decisions: nodes may change thousands of times a second."""


def route_loops(store: Store, writer: Writer, clock: Clock, entropy: Entropy) -> list[Loop]:
    async def certificates(failures: LoopFailures) -> None:
        await _until_used(store)
        await manage_certificates(store, writer, clock, entropy, failures)

    return [Loop("routes", partial(maintain_proxy, store, writer, clock, entropy)), Loop("certificates", certificates)]


async def maintain_proxy(store: Store, writer: Writer, clock: Clock, entropy: Entropy, failures: LoopFailures) -> None:
    """Run until cancelled."""
    await _until_used(store)
    while True:
        snapshot, now = store.view, clock.now()
        is_updated = await reconcile_proxy(store, writer, entropy, now=now, isolate=failures.isolate)
        await asyncio.sleep(RELOAD_SECONDS if is_updated else PAUSE_SECONDS)
        if not is_updated:  # a handover can depend on the files that were just written
            await _until_changed(store, snapshot, failures, now=now)


async def reconcile_proxy(
    store: Store, writer: Writer, entropy: Entropy, *, now: float, isolate: Isolate | None = None
) -> bool:
    """Decide once and write the plan. Return whether the proxy's service was written."""
    snapshot = store.view
    # Parsing the keys of 1,000 hosts is too slow for the event loop, and for the lock below.
    plan = await asyncio.to_thread(plan_proxy, snapshot, new_id=entropy.new_id, now=now, isolate=isolate)
    if plan == ProxyPlan():
        return False
    if conflicted_parts := (await writer.write_batch(plan.preparation)).conflicted_parts:
        raise conflicted_parts[0].conflict
    async with writer.serialized():
        # A new route needs the network that this plan removes; after the last one, the ports may have been taken.
        if has_routes(store.view) != has_routes(snapshot):
            return False
        await writer.write(plan.service)
    await writer.write_batch(plan.cleanup)
    if plan.service:
        log.info("decided", subject=PROXY_NAME, why="its routes, certificates, settings or nodes changed")
    return bool(plan.service)


async def _until_changed(store: Store, snapshot: Snapshot, failures: LoopFailures, *, now: float) -> None:
    kinds: tuple[Kind, ...] = ("proxy", "certificate", "secret", "node") if has_routes(snapshot) else ()
    selectors = await asyncio.to_thread(_selectors, snapshot)
    timeout_seconds = await asyncio.to_thread(seconds_until_stable, snapshot, now=now)
    if failures.recent():
        timeout_seconds = min(timeout_seconds or math.inf, RETRY_FAILED_SECONDS)
    await store.wait_for_change(snapshot.version, kinds, selectors=selectors, timeout_seconds=timeout_seconds)


def _selectors(snapshot: Snapshot) -> tuple[Selector, ...]:
    """Select the services on the proxy's network, and their tasks only for a sticky route or a handover."""
    awaited = {service.id for h in pending_handovers(snapshot).values() for service in (h.previous, h.successor)}
    sticky = {service.id for route, service in all_routes(snapshot) if is_sticky(route)}
    unrouted = (service for service in attached_services(snapshot) if not service.spec.endpoint_spec.routes)
    return (
        Selector("service", "routed", YES),
        Selector("stack", "maintenance", YES),
        Selector("network", "id", PROXY_NETWORK_ID),
        *(Selector("service", "id", service.id) for service in unrouted),
        *(Selector("task", "service", id) for id in sorted(awaited | sticky)),
    )


async def _until_used(store: Store) -> None:
    while not _has_had_routes(snapshot := store.view):
        await store.wait_for_change(snapshot.version, ["network"])


def _has_had_routes(snapshot: Snapshot) -> bool:
    proxy = snapshot.find(Proxy, PROXY_NAME)
    return snapshot.get("network", PROXY_NETWORK_ID) is not None or bool(proxy and proxy.placeholder_pem)
