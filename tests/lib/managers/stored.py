"""Wait until a store's snapshot satisfies a condition."""

import asyncio
from collections.abc import Callable

from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store


async def until(store: Store, holds: Callable[[Snapshot], bool], *, seconds: float = TIMEOUT_SECONDS) -> Snapshot:
    """Return the first view of which `holds`. Raises TimeoutError."""
    seen, commits = store.view_and_watch()
    with commits:
        async with asyncio.timeout(seconds):
            while not holds(seen):
                seen = (await anext(commits)).snapshot
    return seen
