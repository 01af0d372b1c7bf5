"""Let time pass in a test that runs `on_a_virtual_clock`."""

import asyncio

from lib.sim.virtual_time import VirtualLoop


async def elapse(seconds: float) -> None:
    """Run everything that is due within `seconds`. It takes no real time."""
    assert isinstance(asyncio.get_running_loop(), VirtualLoop), "on a real clock this would be a sleep"
    await asyncio.sleep(seconds)
