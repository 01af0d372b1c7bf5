"""What runs while a manager leads: begun and ended with its leadership, and never dead without the manager's end."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import FAKE_MEMBER, SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader import runner
from pyswarm.manager.core.leader.leadership import during_leadership, follow_addresses
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.raft.port import Leadership, Member
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import ManagerStatus
from pyswarm.proto.model.states import Reachability


class TermRecorder:
    """Notes which terms were begun and ended; `ends_with` is raised when one is cancelled."""

    def __init__(self, ends_with: Exception | None = None) -> None:
        self.events: list[tuple[str, int]] = []
        self.after_outages: list[bool] = []
        self.changed = asyncio.Event()
        self.fails = asyncio.Event()
        self._ends_with = ends_with

    async def lead(self, term: int, after_outage: bool) -> None:
        self.after_outages.append(after_outage)
        self._note("begun", term)
        try:
            await self.fails.wait()
            raise ValueError("a fault of a loop")
        finally:
            self._note("ended", term)
            if self._ends_with is not None:
                raise self._ends_with

    async def until(self, *events: tuple[str, int]) -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while self.events != list(events):
                await self.changed.wait()
                self.changed.clear()

    def _note(self, what: str, term: int) -> None:
        self.events.append((what, term))
        self.changed.set()


def consensus() -> SingleNodeConsensus:
    return SingleNodeConsensus(Store())


async def test_it_leads_in_each_of_its_terms_and_only_then():
    group, term = consensus(), TermRecorder()
    running = asyncio.create_task(during_leadership(group.watch_leadership(), term.lead))
    await term.until(("begun", 1))
    group.lose_leadership()
    await term.until(("begun", 1), ("ended", 1))
    group.lead_again()
    await term.until(("begun", 1), ("ended", 1), ("begun", 3))
    await group.close()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await running
    assert term.events[-1] == ("ended", 3)
    assert term.after_outages == [True, False], "it was heard itself before its second term"


async def test_a_former_follower_knows_that_nodes_had_a_reachable_leader():
    term = TermRecorder()

    async def changes() -> AsyncIterator[Leadership]:
        yield Leadership(3, None, is_leader=False, is_ready=False)
        yield Leadership(3, FAKE_MEMBER, is_leader=False, is_ready=False)
        yield Leadership(4, None, is_leader=False, is_ready=False)
        yield Leadership(5, FAKE_MEMBER, is_leader=True, is_ready=True)
        await term.until(("begun", 5))

    async with asyncio.timeout(TIMEOUT_SECONDS):
        await during_leadership(changes(), term.lead)
    assert term.after_outages == [False]


async def test_it_does_not_lead_before_it_has_applied_what_was_in_the_log_when_it_was_elected():
    """Swarm mistake 8: loops that begin with the election act on tasks as they were."""
    term = TermRecorder()

    async def changes() -> AsyncIterator[Leadership]:
        yield Leadership(4, FAKE_MEMBER, is_leader=True, is_ready=False)
        for _ in range(10):
            await asyncio.sleep(0)
        assert term.events == []
        yield Leadership(4, FAKE_MEMBER, is_leader=True, is_ready=True)
        await term.until(("begun", 4))

    async with asyncio.timeout(TIMEOUT_SECONDS):
        await during_leadership(changes(), term.lead)


async def test_an_error_while_leading_propagates():
    group, term = consensus(), TermRecorder()
    running = asyncio.create_task(during_leadership(group.watch_leadership(), term.lead))
    await term.until(("begun", 1))
    term.fails.set()
    with pytest.raises(ExceptionGroup) as raised:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await running
    assert raised.group_contains(ValueError, match="a fault of a loop")


async def test_an_error_while_stepping_down_propagates():
    group, term = consensus(), TermRecorder(ends_with=RuntimeError("could not end"))
    running = asyncio.create_task(during_leadership(group.watch_leadership(), term.lead))
    await term.until(("begun", 1))
    group.lose_leadership()
    with pytest.raises(ExceptionGroup) as raised:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await running
    assert raised.group_contains(RuntimeError, match="could not end")


async def test_addresses_are_written_after_leadership_was_briefly_lost(monkeypatch: pytest.MonkeyPatch):
    """Deposed while it asked whether its view is the present one, the leader's loop went down with the manager."""
    monkeypatch.setattr(runner, "RETRY_SECONDS", 0.01)
    store = Store()
    group = SingleNodeConsensus(store)
    writer = Writer(group, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    status = ManagerStatus(FAKE_MEMBER.raft_id, "127.0.0.1:1", Reachability.REACHABLE)
    node = replace(a_node("node-1"), version=0, manager_status=status)
    await writer.write([Create(replace(a_cluster(), version=0)), Create(node)])

    refused = asyncio.Event()
    propose = group.propose

    async def noted(payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        try:
            return await propose(payload, timeout_seconds=timeout_seconds)
        except Exception:
            refused.set()
            raise

    monkeypatch.setattr(group, "propose", noted)

    async def members() -> AsyncIterator[tuple[Member, ...]]:
        yield (replace(FAKE_MEMBER, api_addr="127.0.0.1:2"),)

    group.lose_leadership()
    following = asyncio.create_task(
        run_loops([Loop("addresses", lambda _: follow_addresses(members(), writer))], StrictFailureLog())
    )
    async with asyncio.timeout(TIMEOUT_SECONDS):
        await refused.wait()
        group.lead_again()
        await following
    seen = store.view.node("node-1")
    assert seen is not None
    assert seen.manager_status is not None
    assert seen.manager_status.addr == "127.0.0.1:2"
