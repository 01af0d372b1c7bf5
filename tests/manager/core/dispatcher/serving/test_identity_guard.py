"""Two machines with one node's certificate: which one gets the session, and how long a real move takes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from lib.scale.machines import FakeMachine
from lib.scale.sessions import Leader, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import NEW_LEADER_SECONDS, RESTART_SECONDS, grace_seconds
from pyswarm.manager.core.dispatcher.duplicates import (
    TAKEOVER_SECONDS,
    SessionClaim,
    SessionHolder,
    Verdict,
    decide_claim,
    machine_of,
)
from pyswarm.manager.core.dispatcher.serving.identity_guard import FORGET_SECONDS, DuplicateIdentity
from pyswarm.manager.core.dispatcher.serving.node_watch import NodeWatch, SessionOver
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.conditions import DUPLICATE_IDENTITY
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription, NodeStatus
from pyswarm.proto.model.states import NodeState

ORIGINAL, COPY = "10.0.0.1", "10.0.0.2"
TIMEOUT_SECONDS = grace_seconds(0.5)


@asynccontextmanager
async def running(*, instance_id: str = "a") -> AsyncIterator[tuple[Leader, FakeMachine]]:
    async with leader_of([a_cluster(), a_node("n1")]) as leader:
        await leader.lead()
        original = FakeMachine(leader, ORIGINAL, instance_id)
        await time_passes(2.2)
        assert original.has_session
        yield leader, original


def nodes(leader: Leader) -> NodeWatch:
    assert leader.edge is not None
    return leader.edge.nodes


def status(leader: Leader) -> NodeStatus:
    node = leader.store.view.node("n1")
    assert node is not None
    return node.status


def has_condition(leader: Leader) -> bool:
    return any(condition.type == DUPLICATE_IDENTITY for condition in status(leader).conditions)


@on_a_virtual_clock
@pytest.mark.parametrize(
    ("original_id", "copy_id", "address"),
    [("a", "b", COPY), ("a", "a", COPY), ("a", "b", ORIGINAL)],
    ids=["a disk", "a snapshot", "behind one NAT"],
)
async def test_a_copy_is_refused_and_the_live_node_keeps_its_session(original_id: str, copy_id: str, address: str):
    async with running(instance_id=original_id) as (leader, original):
        copy = FakeMachine(leader, address, copy_id)
        await time_passes(1.5)
        assert (original.has_session, copy.session_id, copy.is_duplicate) == (True, "", True)
        assert isinstance(copy.error, DuplicateIdentity)
        assert "pyswarm leave --force" in copy.error.remedy
        (condition,) = status(leader).conditions
        assert (condition.type, address in condition.message) == (DUPLICATE_IDENTITY, True)


@on_a_virtual_clock
async def test_a_memory_snapshot_that_knows_the_session_id_is_refused():
    async with running() as (leader, original):
        snapshot = {"previous_session_id": original.session_id, "previous_requests": original.requests}
        await time_passes(1.0)
        copy = FakeMachine(leader, ORIGINAL, "a", **snapshot)
        await time_passes(1.5)
        assert (original.has_session, copy.is_duplicate) == (True, True)


@on_a_virtual_clock
async def test_an_agent_that_reconnects_replaces_its_half_open_session_at_once():
    async with running() as (leader, original):
        original.is_silent = True
        again = FakeMachine(
            leader, COPY, "a", previous_session_id=original.session_id, previous_requests=original.requests + 1
        )
        await time_passes()
        assert (original.has_session, again.has_session) == (False, True)


@on_a_virtual_clock
async def test_one_late_heartbeat_of_a_dead_process_does_not_refuse_its_successor():
    async with running() as (leader, original):
        restarted = FakeMachine(leader, ORIGINAL, "a")
        await time_passes(0.5)
        original.disconnect()
        await time_passes()
        assert restarted.has_session


@on_a_virtual_clock
@pytest.mark.parametrize(
    ("before", "after", "address"),
    [("a", "a", ORIGINAL), ("a", "a", COPY), ("a", "b", ORIGINAL), ("", "b", ORIGINAL), ("a", "", ORIGINAL)],
    ids=["restart", "new address", "reboot", "upgrade", "downgrade"],
)
async def test_a_node_whose_worker_has_ended_is_admitted_at_once(before: str, after: str, address: str):
    async with running(instance_id=before) as (leader, original):
        await nodes(leader).pause("n1", original.session_id)
        original.disconnect()
        await time_passes()
        again = FakeMachine(leader, address, after)
        await time_passes()
        assert again.has_session


@on_a_virtual_clock
async def test_a_moved_disk_is_admitted_within_the_heartbeat_timeout_and_the_node_is_never_down():
    async with running() as (leader, original):
        original.is_silent = True
        changed_at = status(leader).changed_at
        moved = FakeMachine(leader, COPY, "b")
        await time_passes(TIMEOUT_SECONDS)
        assert moved.has_session
        assert (status(leader).changed_at, status(leader).conditions) == (changed_at, ())


@on_a_virtual_clock
async def test_a_copy_does_not_take_the_session_while_the_originals_worker_restarts():
    async with running() as (leader, original):
        await nodes(leader).pause("n1", original.session_id)
        original.disconnect()
        copy = FakeMachine(leader, COPY, "b")
        await time_passes(RESTART_SECONDS - 1.0)
        restarted = FakeMachine(leader, ORIGINAL, "a")
        await time_passes(2.0)
        assert (restarted.has_session, copy.session_id, copy.is_duplicate) == (True, "", True)


@on_a_virtual_clock
@pytest.mark.parametrize("was_refused", [False, True])
async def test_a_copy_that_reaches_a_new_leader_first_does_not_win(was_refused: bool):
    async with running() as (leader, _):
        await leader.lead()
        copy = FakeMachine(leader, COPY, "b", was_refused=was_refused)
        await time_passes(NEW_LEADER_SECONDS)
        with pytest.raises(SessionOver):
            await nodes(leader).leave("n1", copy.session_id, has_left=True)
        original = FakeMachine(leader, ORIGINAL, "a")
        await time_passes(2.0)
        assert (original.has_session, copy.session_id, copy.is_duplicate) == (True, "", True)


@pytest.mark.long
@on_a_virtual_clock
async def test_a_refused_copy_neither_keeps_a_dead_node_ready_nor_replaces_one_that_may_be_rebooting():
    async with running() as (leader, original):
        original.disconnect()
        for _ in range(9):
            copy = FakeMachine(leader, COPY, "b", was_refused=True)
            await time_passes(TIMEOUT_SECONDS / 8)
            assert copy.is_duplicate
        assert status(leader).state is NodeState.DOWN
        await time_passes(TAKEOVER_SECONDS)
        copy = FakeMachine(leader, COPY, "b", was_refused=True)
        await time_passes()
        assert copy.has_session


@on_a_virtual_clock
async def test_a_rebooted_copy_that_has_replaced_the_original_is_no_longer_told_to_leave():
    async with running() as (leader, original):
        FakeMachine(leader, COPY, "b", was_refused=True)
        await time_passes(0.5)
        assert has_condition(leader)

        original.disconnect()
        rebooted = FakeMachine(leader, COPY, "c")
        await time_passes(TIMEOUT_SECONDS + 1.0)
        assert (rebooted.has_session, has_condition(leader)) == (True, False)


@on_a_virtual_clock
@pytest.mark.parametrize("has_new_leader", [False, True])
async def test_the_condition_lasts_until_the_copy_has_stopped_trying(has_new_leader: bool):
    async with running() as (leader, _):
        FakeMachine(leader, COPY, "b", was_refused=True)
        await time_passes(0.5)
        if has_new_leader:
            await leader.lead()
            FakeMachine(leader, ORIGINAL, "a")
        await time_passes(FORGET_SECONDS - 2.0)
        assert has_condition(leader)
        await time_passes(4.0)
        assert not has_condition(leader)


@on_a_virtual_clock
async def test_other_calls_of_a_copy_are_refused_and_those_of_the_original_are_not():
    async with running() as (leader, original):
        copy = FakeMachine(leader, COPY, "b")
        await time_passes()
        with pytest.raises(Unavailable):
            nodes(leader).identities.check_caller(copy.caller)
        await time_passes(1.5)
        with pytest.raises(DuplicateIdentity):
            nodes(leader).identities.check_caller(copy.caller)
        nodes(leader).identities.check_caller(original.caller)


@on_a_virtual_clock
async def test_a_copy_does_not_take_the_session_between_two_reconnects_of_the_original():
    async with running() as (leader, original):
        copy = FakeMachine(leader, COPY, "b")
        for _ in range(20):  # under load, sessions end before their second heartbeat
            await time_passes(0.2)
            original.disconnect()
            await time_passes(0.5)
            original = FakeMachine(leader, ORIGINAL, "a")
        await time_passes(2.0)
        assert (original.has_session, copy.session_id, copy.is_duplicate) == (True, "", True)


@on_a_virtual_clock
async def test_a_copy_does_not_take_the_session_while_the_eviction_of_the_original_is_held():
    node_ids = ["n1", "n2", "n3"]
    async with leader_of([a_cluster(), *map(a_node, node_ids)]) as leader:
        await leader.lead()
        machines = [FakeMachine(leader, ORIGINAL, "a", node_id=node_id) for node_id in node_ids]
        await time_passes(2.2)
        for machine in machines:  # all at once: the managers suspect themselves
            machine.disconnect()
        copy = FakeMachine(leader, COPY, "b")
        await time_passes(30.0)
        original = FakeMachine(leader, ORIGINAL, "a")
        await time_passes(2.0)
        assert (original.has_session, copy.session_id, copy.is_duplicate) == (True, "", True)


@on_a_virtual_clock
async def test_nodes_that_have_all_moved_do_not_wait_for_the_eviction_of_their_former_selves():
    node_ids = ["n1", "n2", "n3"]
    async with leader_of([a_cluster(), *map(a_node, node_ids)]) as leader:
        await leader.lead()
        machines = [FakeMachine(leader, ORIGINAL, "a", node_id=node_id) for node_id in node_ids]
        await time_passes(2.2)
        for machine in machines:
            machine.disconnect()
        await leader.lead()
        await time_passes(120.0)
        moved = [FakeMachine(leader, COPY, "b", node_id=node_id) for node_id in node_ids]
        await time_passes(nodes(leader).reconnect_seconds + 0.1)
        assert [machine.has_session for machine in moved] == [True] * 3


@pytest.mark.parametrize(
    ("private", "source", "verdict"),
    [(ORIGINAL, "192.0.2.1", Verdict.ADMIT), (COPY, "192.0.2.1", Verdict.WAIT), (ORIGINAL, "192.0.2.2", Verdict.WAIT)],
)
def test_a_new_leader_tells_a_reboot_from_a_copy_behind_nat(private: str, source: str, verdict: Verdict):
    path = DataPath(address="192.0.2.1", local_address=ORIGINAL)
    stored = machine_of(NodeDescription(instance_id="a", data_path=path))
    new = machine_of(NodeDescription(instance_id="b", data_path=replace(path, local_address=private)), source)
    claim, holder = SessionClaim(new), SessionHolder(stored)
    assert decide_claim(claim, holder, has_answered=False, is_overdue=False, down_seconds=0) is verdict
