"""Wait for blocking work that may never end, such as a look into a file system whose server is gone."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


async def in_own_thread(do: Callable[[], T], *, name: str) -> T:
    """Return what `do` returns. It keeps neither a thread that others share nor the end of the daemon waiting."""
    ended: Future[T] = Future()
    ended.set_running_or_notify_cancel()

    def work() -> None:
        try:
            ended.set_result(do())
        except BaseException as raised:  # noqa: BLE001 - it is raised again by who waits
            ended.set_exception(raised)

    threading.Thread(target=work, name=name, daemon=True).start()
    return await asyncio.wrap_future(ended)
