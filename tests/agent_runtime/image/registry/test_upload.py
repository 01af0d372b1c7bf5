"""An upload that is cancelled closes its source, which may be a download from another registry."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from pyswarm.agent_runtime.image.registry.upload import Upload


class StalledRegistry:
    """Stops reading after the first chunk. Like aiohttp, it keeps the body and never closes it."""

    def __init__(self) -> None:
        self.has_stalled = asyncio.Event()

    @asynccontextmanager
    async def request(self, method: str, *_: object, **options: Any) -> AsyncIterator[SimpleNamespace]:
        if method == "PATCH":
            self.body = options["body"]()
            await anext(self.body)
            self.has_stalled.set()
            await asyncio.Event().wait()
        yield SimpleNamespace(headers={"Location": "/upload"})


async def test_a_cancelled_upload_closes_its_source() -> None:
    registry, is_closed = StalledRegistry(), asyncio.Event()

    async def source() -> AsyncIterator[bytes]:
        try:
            yield b"half"
        finally:
            is_closed.set()

    upload = asyncio.create_task(Upload(registry, "app").blob(source, str, "a layer"))
    await registry.has_stalled.wait()
    upload.cancel()
    with pytest.raises(asyncio.CancelledError):
        await upload
    await asyncio.wait_for(is_closed.wait(), 1)
