"""What a node that has lost its managers reports to pyswarmd."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from lib.sim.virtual_time import VirtualLoop

from pyswarm.proto.errors import PermissionDenied, SwarmError, Unreachable
from pyswarm.worker.agent.contact import AGAIN_SECONDS, LASTING_SECONDS, Contact

GONE = Unreachable("m1 does not answer")


def told_in(story: Callable[[Contact], Coroutine[Any, Any, None]]) -> list[str]:
    """Run a scenario on a virtual clock and return what was reported."""
    told: list[str] = []

    async def tell(trouble: SwarmError | None) -> None:
        told.append("" if trouble is None else trouble.message)

    async def play() -> None:
        contact = Contact()
        telling = asyncio.create_task(contact.run(tell))
        await story(contact)
        telling.cancel()

    loop = VirtualLoop()
    loop.run_until_complete(play())
    loop.close()
    return told


async def after(seconds: float) -> None:
    come = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_later(seconds, come.set_result, None)
    await come


def test_a_blip_is_no_trouble():
    async def story(contact: Contact) -> None:
        contact.made()
        contact.failed(GONE)
        await after(LASTING_SECONDS - 0.1)
        contact.made()
        await after(10 * AGAIN_SECONDS)

    assert told_in(story) == []


def test_what_lasts_is_told_until_it_is_over():
    async def story(contact: Contact) -> None:
        contact.failed(GONE)
        await after(LASTING_SECONDS + 0.1)
        contact.failed(PermissionDenied("the node was removed"))
        await after(LASTING_SECONDS)
        contact.made()
        await after(AGAIN_SECONDS)

    assert told_in(story) == [GONE.message, "the node was removed", ""]
