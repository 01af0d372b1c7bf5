"""The node ends up in the latest desired role, however unreliably pyswarmd responds."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from lib.util.entropy import SeededEntropy
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.model.states import Role
from pyswarm.worker.agent.role import NodeRole, RoleState

WORKER, MANAGER, AGAIN = RoleState(Role.WORKER), RoleState(Role.MANAGER, 1), RoleState(Role.MANAGER, 2)


class Pyswarmd:
    """Gives scripted responses."""

    def __init__(self) -> None:
        self.asked: asyncio.Queue[RoleState] = asyncio.Queue()
        self.answers: asyncio.Queue[bool] = asyncio.Queue()

    async def apply(self, state: RoleState) -> bool:
        self.asked.put_nowait(state)
        return await self.answers.get()


@pytest.fixture
def pyswarmd() -> Pyswarmd:
    return Pyswarmd()


@pytest.fixture
async def role(pyswarmd: Pyswarmd) -> AsyncIterator[NodeRole]:
    """A worker's."""
    role = NodeRole(WORKER, apply=pyswarmd.apply, entropy=SeededEntropy(1))
    running = asyncio.create_task(role.run())
    async with asyncio.timeout(TIMEOUT_SECONDS):
        yield role
    running.cancel()
    await asyncio.wait({running})


async def test_pyswarmd_is_asked_again_until_it_has_answered(role: NodeRole, pyswarmd: Pyswarmd):
    role.set_desired(MANAGER)
    assert await pyswarmd.asked.get() == MANAGER
    pyswarmd.answers.put_nowait(False)
    assert await pyswarmd.asked.get() == MANAGER


async def test_a_desired_role_that_changed_before_the_response_is_applied_next(role: NodeRole, pyswarmd: Pyswarmd):
    role.set_desired(MANAGER)
    await pyswarmd.asked.get()
    role.set_desired(WORKER)
    pyswarmd.answers.put_nowait(True)
    assert await pyswarmd.asked.get() == WORKER


async def test_an_unanswered_role_request_may_have_been_applied(role: NodeRole, pyswarmd: Pyswarmd):
    """The desired role is the original one again, but it still has to be requested."""
    role.set_desired(MANAGER)
    await pyswarmd.asked.get()
    assert role.may_be_manager
    role.set_desired(WORKER)
    pyswarmd.answers.put_nowait(False)
    assert await pyswarmd.asked.get() == WORKER
    pyswarmd.answers.put_nowait(True)


async def test_a_missed_demotion_and_promotion_is_detected_by_the_promotion_count(role: NodeRole, pyswarmd: Pyswarmd):
    for state in (MANAGER, AGAIN):
        role.set_desired(state)
        assert await pyswarmd.asked.get() == state
        pyswarmd.answers.put_nowait(True)
