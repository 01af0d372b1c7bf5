"""Run blocking work that may never finish, such as a stat on a dead network file system, in a dedicated thread."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


async def run_in_dedicated_thread(do: Callable[[], T], *, name: str) -> T:
    """Return the result of `do`. It neither occupies a shared thread pool nor delays the daemon's exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def work() -> None:
        try:
            future.set_result(do())
        except BaseException as raised:  # noqa: BLE001 - it is raised again by who waits
            future.set_exception(raised)

    threading.Thread(target=work, name=name, daemon=True).start()
    return await asyncio.wrap_future(future)
