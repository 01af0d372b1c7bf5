"""The disk thread, which writes the journal so that a slow disk does not block the event loop.

Jobs run one at a time, in submission order. `append` and `post` are the hot path: they use callbacks, because an
executor future costs as much CPU as all of a member's other work for a write. Infrequent jobs use the ordinary
Executor interface. The simulator has a separate implementation.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any

from pyswarm.manager.raft.disk.wal import Wal

DoneCallback = Callable[[BaseException | None], None]
CallSoon = Callable[..., object]
"""The loop's `call_soon_threadsafe`, which schedules a function from any thread."""

Job = Callable[[], Callable[[], object]]
"""A unit of work. It returns a function that notifies the waiter."""


class DiskThread(Executor):
    """Runs jobs in a daemon thread, so that a hung disk does not keep the process alive."""

    def __init__(self, name: str = "raft-disk") -> None:
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        Thread(target=self._work, name=name, daemon=True).start()

    def append(self, wal: Wal, content: bytes, mark: int, on_done: DoneCallback) -> None:
        """Append a frame to `wal`, then call `on_done` on the running loop with the exception raised, or None."""
        self.post(partial(wal.append, content, mark), on_done, asyncio.get_running_loop().call_soon_threadsafe)

    def post(self, job: Callable[[], None], on_done: DoneCallback, call_soon: CallSoon) -> None:
        """Run `job`, then call `on_done` through `call_soon` with the exception raised, or None."""
        self._jobs.put(partial(_run, job, on_done, call_soon))

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> "Future[Any]":
        future: Future[Any] = Future()

        def run() -> Callable[[], object]:
            if not future.set_running_or_notify_cancel():
                return lambda: None
            try:
                return partial(future.set_result, fn(*args, **kwargs))
            except BaseException as failure:  # noqa: BLE001 - passed on to the waiter
                return partial(future.set_exception, failure)

        self._jobs.put(run)
        return future

    async def drain(self) -> None:
        """Return when all submitted jobs are done and their callbacks have run."""
        await asyncio.get_running_loop().run_in_executor(self, lambda: None)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop after all submitted jobs are done."""
        assert not wait, "waiting would block the event loop"
        assert not cancel_futures, "submitted jobs cannot be cancelled"
        self._jobs.put(None)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            notify = job()
            notify()


def _run(job: Callable[[], None], on_done: DoneCallback, call_soon: CallSoon) -> Callable[[], object]:
    failure: BaseException | None = None
    try:
        job()
    except BaseException as error:  # noqa: BLE001 - passed on to the callback
        failure = error
    return partial(_notify, on_done, failure, call_soon)


def _notify(on_done: DoneCallback, failure: BaseException | None, call_soon: CallSoon) -> None:
    # If the loop has been closed meanwhile, no waiter is left.
    with suppress(RuntimeError):
        call_soon(on_done, failure)
