"""Run blocking work that may never finish, such as a stat on a dead network file system, in a dedicated thread."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


async def in_own_thread(do: Callable[[], T], *, name: str) -> T:
    """Return the result of `do`. It neither occupies a shared thread pool nor delays the daemon's exit."""
    ended: Future[T] = Future()
    ended.set_running_or_notify_cancel()

    def work() -> None:
        try:
            ended.set_result(do())
        except BaseException as raised:  # noqa: BLE001 - it is raised again by who waits
            ended.set_exception(raised)

    threading.Thread(target=work, name=name, daemon=True).start()
    return await asyncio.wrap_future(ended)
