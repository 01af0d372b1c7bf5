"""Merge several async iterators into one."""

import asyncio
from collections.abc import AsyncIterator
from typing import TypeVar

T = TypeVar("T")


async def merged(*sources: AsyncIterator[T]) -> AsyncIterator[T]:
    """Yield what comes from any of the sources, until the first of them ends."""
    coming = {asyncio.ensure_future(anext(source)): source for source in sources}
    try:
        while True:
            done, _ = await asyncio.wait(coming, return_when=asyncio.FIRST_COMPLETED)
            for future in done:
                source = coming.pop(future)
                try:
                    item = future.result()
                except StopAsyncIteration:
                    return
                yield item
                coming[asyncio.ensure_future(anext(source))] = source
    finally:
        for future in coming:
            future.cancel()
