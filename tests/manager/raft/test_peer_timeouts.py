"""Local stalls extend the timeouts for peers, within a bound and only while they last. In virtual time."""

import asyncio

import pytest
from lib.sim.elapse import elapse
from lib.sim.virtual_time import VirtualLoop, on_a_virtual_clock

from pyswarm.manager.raft.peer_timeouts import EXTENSION_SECONDS_MAX, PeerTimeouts


def stall(timeouts: PeerTimeouts, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    loop.hold(seconds)
    timeouts.discount_stall(seconds)


async def seconds_until_timeout(timeouts: PeerTimeouts) -> float:
    """Wait for a silent peer, with a timeout of 3 s."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    with pytest.raises(TimeoutError):
        async with timeouts.timeout(3.0):
            await loop.create_future()
    return loop.time() - began


@on_a_virtual_clock
async def test_a_stall_extends_the_running_timeout_and_not_the_next() -> None:
    timeouts = PeerTimeouts()
    asyncio.get_running_loop().call_later(1.0, stall, timeouts, 10.0)
    assert await seconds_until_timeout(timeouts) == pytest.approx(13.0)
    assert await seconds_until_timeout(timeouts) == pytest.approx(3.0)


@on_a_virtual_clock
async def test_timeouts_that_expire_do_not_extend_later_ones() -> None:
    timeouts = PeerTimeouts()
    assert [await seconds_until_timeout(timeouts) for _ in range(3)] == pytest.approx([3.0] * 3)


@on_a_virtual_clock
async def test_a_stall_counts_only_from_the_start_of_the_timeout() -> None:
    timeouts = PeerTimeouts()
    asyncio.get_running_loop().call_later(1.0, timeouts.discount_stall, 20.0)
    assert await seconds_until_timeout(timeouts) == pytest.approx(4.0)


@on_a_virtual_clock
async def test_endless_stalls_extend_a_timeout_only_up_to_the_bound() -> None:
    timeouts = PeerTimeouts()
    waiting = asyncio.create_task(seconds_until_timeout(timeouts))
    while not waiting.done():
        await elapse(0.001)
        stall(timeouts, 0.25)
    assert await waiting == pytest.approx(3.0 + EXTENSION_SECONDS_MAX, abs=0.6)


@on_a_virtual_clock
async def test_a_stall_does_not_revive_a_timeout_that_has_just_expired() -> None:
    timeouts, loop = PeerTimeouts(), asyncio.get_running_loop()
    waiting = asyncio.create_task(seconds_until_timeout(timeouts))
    await elapse(2.9)
    assert isinstance(loop, VirtualLoop)
    loop.call_later(0.0, loop.hold, 1.0)
    # Due after the timeout, and in the same iteration, so it runs before the cancelled task does.
    reported = loop.create_future()
    loop.call_later(0.2, lambda: reported.set_result(timeouts.discount_stall(1.0)))
    await reported
    assert await waiting == pytest.approx(3.9)
