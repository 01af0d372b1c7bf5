"""Throttle a background thread to a small share of CPU time, so that it barely delays the event loop.

Because of the GIL, a thread that computes without pause takes half of the loop's time. After each slice of work, the
thread sleeps for a multiple of that slice. Normally nothing waits for a snapshot; a caller that does, such as a
stopping manager, calls `unthrottle`.
"""

import threading
import time

SHARE = 0.06
"""Share of one CPU. Writing and verifying 100 MiB costs about 0.3 s of CPU time, and so takes about 5 s."""

SLICE_SECONDS = 0.0005


class Throttle:
    """Created on the event loop; `pause_if_due` is called by the single worker thread."""

    def __init__(self, share: float = SHARE) -> None:
        self._pause_factor = 1 / share - 1
        self._is_urgent = threading.Event()
        self._used = 0.0

    def begin(self) -> None:
        """Start measuring the calling thread's CPU time."""
        self._used = time.thread_time()

    def pause_if_due(self) -> None:
        """Sleep if a slice of CPU time has been used since the last pause. Call it between small units of work."""
        cpu_seconds = time.thread_time() - self._used
        if cpu_seconds >= SLICE_SECONDS and not self._is_urgent.is_set():
            self._is_urgent.wait(cpu_seconds * self._pause_factor)
            self._used = time.thread_time()

    def unthrottle(self) -> None:
        """Stop throttling."""
        self._is_urgent.set()
