"""Run the leader's loops for exactly one term of leadership at a time. runner.py supervises them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Final

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.core.leader.networks import clean_up_networks
from pyswarm.manager.core.leader.offload import Offload, run_inline
from pyswarm.manager.core.leader.roles import RoleChanges
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.core.operations.nodes import sync_manager_addresses
from pyswarm.manager.raft.port import Consensus, Leadership, Member
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer

_ORCHESTRATED_KINDS: Final[tuple[Kind, ...]] = ("service", "revision", "task")
"""A removed service leaves its revisions and tasks behind, and the next leader may have to delete them."""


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
    offload: Offload = run_inline,
    extra_loops: Iterable[Loop] = (),
    wait_until_schedulable: Callable[[], Awaitable[object]] | None = None,
) -> None:
    """Run all of the leader's loops, and `extra_loops`, until cancelled.

    The loops for services start with the first service, and the scheduler only after `wait_until_schedulable` has
    returned. Long decisions are run through `offload`.
    """

    async def orchestrate(_failures: LoopFailures) -> None:
        loops = await load_orchestration(store)
        await run_loops(loops(store, writer, clock, entropy, offload, wait_until_schedulable), failure_log)

    core_loops = [
        Loop("roles", RoleChanges(store=store, writer=writer, consensus=consensus).run),
        Loop("networks", lambda _: clean_up_networks(store, writer)),
        Loop("orchestrator", orchestrate),
    ]
    await run_loops([*core_loops, *extra_loops], failure_log)


async def load_orchestration(store: Store) -> Callable[..., list[Loop]]:
    """Wait until the cluster has a service, then import the orchestrator and the scheduler. Return `service_loops`.

    Followers call this too. Importing at an election would delay the first write, and could mix the modules of two
    releases on a node whose upgrade is installed but not yet started.
    """
    while not any(map((snapshot := store.view).count, _ORCHESTRATED_KINDS)):
        await store.wait_for_change(snapshot.version, _ORCHESTRATED_KINDS)
    from pyswarm.manager.core.leader.loop import service_loops

    return service_loops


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
