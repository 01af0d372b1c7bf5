"""The disk thread, which writes the journal so that a slow disk does not block the event loop.

Jobs run one at a time, in submission order. `append` and `post` are the hot path: they use callbacks, because an
executor future costs as much CPU as all of a member's other work for a write. Infrequent jobs use the ordinary
Executor interface. The simulator has a separate implementation.

A Python thread competes with the event loop for the GIL. Where the C extension is built, frames are written by a thread
that never takes the GIL (_disk_writer.c). A follower has nothing more urgent to do, so it waits briefly for that write
and can usually acknowledge at once.
"""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any

from pyswarm.manager.raft.disk.wal import Wal

try:
    from pyswarm.manager.raft.disk._disk_writer import Writer
except ImportError:  # there was no compiler when this was installed
    HAS_NATIVE = False
else:
    HAS_NATIVE = True

DoneCallback = Callable[[BaseException | None], None]
CallSoon = Callable[..., object]
"""The loop's `call_soon_threadsafe`, which schedules a function from any thread."""

Job = Callable[[], Callable[[], object]]
"""A unit of work. It returns a function that notifies the waiter."""

SYNC_WAIT_SECONDS = 0.0005
"""How long an otherwise idle event loop may block on the disk. A sync takes 0.1 to 0.3 ms on a healthy disk; on a slow
one, the loop is blocked for no longer than this.
"""


class DiskThread(Executor):
    """Runs jobs in a daemon thread, so that a hung disk does not keep the process alive."""

    def __init__(self, name: str = "raft-disk") -> None:
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        Thread(target=self._work, name=name, daemon=True).start()

    def append(self, wal: Wal, content: bytes, mark: int, on_done: DoneCallback, *, may_wait: bool) -> None:  # noqa: ARG002
        """Append a frame to `wal`, then call `on_done` on the running loop with the exception raised, or None.

        If `may_wait` is set, the loop may block briefly for the write.
        """
        self.post(partial(wal.append, content, mark), on_done, asyncio.get_running_loop().call_soon_threadsafe)

    def post(self, job: Callable[[], None], on_done: DoneCallback, call_soon: CallSoon) -> None:
        """Run `job`, then call `on_done` through `call_soon` with the exception raised, or None."""
        self._enqueue(partial(_run, job, on_done, call_soon))

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> "Future[Any]":
        future: Future[Any] = Future()

        def run() -> Callable[[], object]:
            if not future.set_running_or_notify_cancel():
                return lambda: None
            try:
                return partial(future.set_result, fn(*args, **kwargs))
            except BaseException as failure:  # noqa: BLE001 - passed on to the waiter
                return partial(future.set_exception, failure)

        self._enqueue(run)
        return future

    async def drain(self) -> None:
        """Return when all submitted jobs are done and their callbacks have run."""
        await asyncio.get_running_loop().run_in_executor(self, lambda: None)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop after all submitted jobs are done."""
        assert not wait, "waiting would block the event loop"
        assert not cancel_futures, "submitted jobs cannot be cancelled"
        self._jobs.put(None)

    def _enqueue(self, job: Job) -> None:
        self._jobs.put(job)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            notify = job()
            notify()


class NativeDiskThread(DiskThread):
    """Writes frames through the C extension; all other jobs run in the Python thread.

    Only one event loop submits work. A frame goes to the native thread only while the Python thread is idle, and a
    Python job starts only after the native thread has finished, so the total order is preserved.
    """

    def __init__(self, name: str = "raft-disk") -> None:
        self._writer = Writer()
        self._on_done: DoneCallback | None = None
        """The callback of the frame in flight."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._submitted = 0
        """Jobs submitted to the Python thread. Written only by the event loop."""
        self._done = 0
        """Jobs that the Python thread has finished. Written only by that thread, before it notifies the waiter."""
        super().__init__(name)

    def append(self, wal: Wal, content: bytes, mark: int, on_done: DoneCallback, *, may_wait: bool) -> None:
        frame = wal.prepare(content, mark) if self._submitted == self._done and self._on_done is None else None
        if frame is None:
            super().append(wal, content, mark, on_done, may_wait=may_wait)
            return
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._loop = loop
            loop.add_reader(self._writer.fileno(), self._poll_write, False)
        self._on_done = on_done
        self._writer.post(*frame)
        # Poll later, so that the caller's remaining work overlaps with the write.
        loop.call_soon(self._poll_write, may_wait)

    async def drain(self) -> None:
        await super().drain()
        self._poll_write(may_wait=False)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        if self._loop is not None:
            self._loop.remove_reader(self._writer.fileno())
        super().shutdown(wait, cancel_futures=cancel_futures)

    def _poll_write(self, may_wait: bool) -> None:
        """Run the in-flight frame's callback if it is written; otherwise arm the eventfd."""
        on_done = self._on_done
        if on_done is not None and ((may_wait and self._writer.wait(SYNC_WAIT_SECONDS)) or self._writer.arm()):
            self._on_done = None
            error_number = self._writer.take()
            on_done(OSError(error_number, os.strerror(error_number)) if error_number else None)

    def _enqueue(self, job: Job) -> None:
        self._submitted += 1
        super()._enqueue(job)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            self._writer.wait(-1)
            notify = job()
            self._done += 1
            notify()
        self._writer.wait(-1)
        self._writer.close()


def disk_thread() -> DiskThread:
    """Return the native disk thread if it is available, otherwise the Python one."""
    return NativeDiskThread() if HAS_NATIVE else DiskThread()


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
