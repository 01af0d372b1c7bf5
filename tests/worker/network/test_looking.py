"""Looks at a part of the network go on whatever they meet."""

import asyncio

import pytest

from pyswarm.proto.errors import Internal
from pyswarm.worker.network.looking import keep_looking


async def test_no_failure_of_a_look_ends_the_looking_and_only_cancelling_does() -> None:
    ends = [KeyError("a fault of ours"), OSError("refused"), Internal("refused"), asyncio.CancelledError()]

    async def look() -> None:
        raise ends.pop(0)

    with pytest.raises(asyncio.CancelledError):
        await keep_looking(look, seconds=0, at="the rules")
    assert not ends
