"""Run the leader's loops for exactly one term of leadership at a time. runner.py supervises them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.core.leader.loop import LeaderLoop
from pyswarm.manager.core.leader.networks import clean_up_networks
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.roles import RoleChanges
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.core.leader.scheduler_loop import SchedulerLoop
from pyswarm.manager.core.leader.volume_owners import maintain_volume_owners
from pyswarm.manager.core.operations.nodes import sync_manager_addresses
from pyswarm.manager.raft.port import Consensus, Leadership, Member
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer


async def during_leadership(
    changes: AsyncIterator[Leadership], lead: Callable[[int, bool], Coroutine[Any, Any, None]]
) -> None:
    """Run `lead(term, after_outage)` from when this manager leads and is ready until it loses leadership.

    Returns when `changes` ends. `after_outage` is true if this process knows of no earlier leader, in which case no
    node had a manager to report to.

    `lead` never returns by itself. It is cancelled and awaited before it is started for the next term.

    Raises an ExceptionGroup if `lead` fails, even during cancellation. A leader whose loops have died would
    freeze the cluster, so the caller has to exit.
    """
    async with asyncio.TaskGroup() as group:
        lead_task: asyncio.Task[None] | None = None
        term, after_outage = 0, True
        try:
            async for leadership in changes:
                should_lead = leadership.is_leader and leadership.is_ready
                if lead_task is not None and (not should_lead or leadership.term != term):
                    await _cancel_and_wait(lead_task)
                    lead_task = None
                if should_lead and lead_task is None:
                    term = leadership.term
                    lead_task = group.create_task(lead(term, after_outage), name=f"lead-term-{term}")
                if should_lead or (leadership.leader is not None and not leadership.is_leader):
                    after_outage = False
        finally:
            if lead_task is not None:
                lead_task.cancel()


async def lead(
    *,
    store: Store,
    writer: Writer,
    clock: Clock,
    entropy: Entropy,
    consensus: Consensus,
    failure_log: FailureLog,
    hooks: Sequence[Hooks],
    offload: Offload = run_inline,
    extra_loops: Iterable[Loop] = (),
    wait_until_schedulable: Callable[[], Awaitable[object]] | None = None,
) -> None:
    """Run all of the leader's loops, and `extra_loops`, until cancelled.

    The scheduler starts only after `wait_until_schedulable` has returned. Long decisions are run through `offload`.
    """

    async def schedule(failures: LoopFailures) -> None:
        if wait_until_schedulable is not None:
            await wait_until_schedulable()
        await SchedulerLoop(store=store, writer=writer, clock=clock, offload=offload).run(failures)

    orchestrator = LeaderLoop(store=store, writer=writer, clock=clock, entropy=entropy, offload=offload, hooks=hooks)
    core_loops = [
        Loop("roles", RoleChanges(store=store, writer=writer, consensus=consensus).run),
        Loop("networks", lambda _: clean_up_networks(store, writer)),
        Loop("orchestrator", orchestrator.run),
        Loop("volume-owners", lambda _: maintain_volume_owners(store, writer, offload)),
        Loop("scheduler", schedule),
    ]
    await run_loops([*core_loops, *extra_loops], failure_log)


async def follow_addresses(members: AsyncIterator[tuple[Member, ...]], writer: Writer) -> None:
    """Copy the managers' addresses from the Raft membership into the store, where workers look them up."""
    async for current_members in members:
        decide = partial(
            sync_manager_addresses,
            addresses={member.raft_id: member.api_addr for member in current_members},
            raft_ports={member.raft_id: member.custom_raft_port for member in current_members},
        )
        await writer.update(decide)


async def _cancel_and_wait(lead_task: "asyncio.Task[None]") -> None:
    lead_task.cancel()
    # Do not await the task directly: if it fails now, the task group raises the error.
    await asyncio.wait({lead_task})
