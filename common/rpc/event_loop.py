"""Event loops that drain all of gRPC's wake-up bytes in one iteration, so that gRPC does not fall behind.

gRPC's poller thread puts each event (a call, a message, a response) into a queue and writes one byte to a socket pair.
The loop's reader takes one byte and the whole queue (`PollerCompletionQueue`, completion_queue.pyx.pxi), so each
further byte of a burst costs an empty loop iteration. Worse, the pair holds only 278 such bytes. Once it is full,
gRPC's thread blocks in `write`, and only one event gets through per iteration. A manager of 1,000 nodes, whose
iterations take milliseconds, answered heartbeats and users seconds late while its CPU was idle.

Here the loop reads all bytes but the last, and then calls gRPC's reader, which reads that one. Each byte was written
after its event was queued, so no event is missed.

Windows needs none of this. Its proactor loop has no `add_reader`, so gRPC's thread uses `call_soon_threadsafe` instead.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVarTuple

Ts = TypeVarTuple("Ts")

WAKE_UPS_MAX = 4096
"""The maximum bytes read in one iteration, which is more than the socket pair holds."""


class GrpcSelectorLoop(asyncio.SelectorEventLoop):
    """asyncio's selector loop, with gRPC's reader wrapped by `draining_reader`."""

    def add_reader(self, fd: Any, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        super().add_reader(fd, draining_reader(fd, callback), *args)


def draining_reader(fd: Any, callback: Callable[[*Ts], Any]) -> Callable[[*Ts], Any]:
    """Return `callback`, wrapped if it is gRPC's reader."""
    reader = callback.func if isinstance(callback, partial) else callback
    owner = getattr(reader, "__self__", None)
    if not (isinstance(fd, socket.socket) and type(owner).__name__ == "PollerCompletionQueue"):
        return callback

    def drain_and_read(*args: *Ts) -> None:
        pending = len(fd.recv(WAKE_UPS_MAX, socket.MSG_PEEK))
        if pending > 1:
            fd.recv(pending - 1)
        callback(*args)

    return drain_and_read
