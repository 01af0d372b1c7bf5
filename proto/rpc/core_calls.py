"""Stand between a call of grpc.aio and the core's side of it, where gRPC's own way has a fault."""

from collections.abc import Callable
from typing import Any

import grpc.aio


def hear_out(call: Any) -> None:
    """Have a write that fails not be taken for how a call with streamed requests has ended."""
    call._cython_call = _HeardOut(call._cython_call)


def let_go(call: Any) -> None:
    """End a call whose channel is closed, and free the core's side of it.

    The core goes on connecting for a closed channel while it has any of its calls (grpcio 1.85), and a call lasts
    as long as the traceback of its error. An agent that had tried in vain for a while would dial for all its attempts
    at once, and keep a slow manager from ever greeting it.
    """
    call.cancel()
    call._cython_call = _Ended(call._cython_call)


class _HeardOut:
    """Whoever writes when the peer has ended the call fails, and gRPC then puts "Internal error from Core" in the place
    of what the peer said last (grpc/grpc#36066). With this, the failed write waits for that instead."""

    def __init__(self, core: Any) -> None:
        self._core = core

    def __getattr__(self, name: str) -> Any:
        return getattr(self._core, name)

    def set_internal_error(self, reason: str) -> None:
        # A write that the core did not even begin is another matter: nothing more may be heard of such a call.
        if not reason.startswith('Failed "execute_batch"'):
            self._core.set_internal_error(reason)


class _Ended:
    """Tells how a call has ended, to those who ask late. It has what `grpc.aio._call` asks of an ended `_AioCall`."""

    def __init__(self, core: Any) -> None:
        self._status, self._initial_metadata = core._status, core._initial_metadata
        self._is_ok: bool = core.is_ok()
        self._is_cancelled: bool = core.cancelled()
        self._is_locally_cancelled: bool = core.is_locally_cancelled()

    def done(self) -> bool:
        return True

    def is_ok(self) -> bool:
        return self._is_ok

    def cancelled(self) -> bool:
        return self._is_cancelled

    def is_locally_cancelled(self) -> bool:
        return self._is_locally_cancelled

    def add_done_callback(self, callback: Callable[[], object]) -> None:
        callback()

    def set_internal_error(self, reason: str) -> None:
        """It has its status."""

    async def status(self) -> Any:
        return self._status

    async def initial_metadata(self) -> Any:
        return self._initial_metadata

    async def receive_serialized_message(self) -> Any:
        return grpc.aio.EOF  # type: ignore[attr-defined]  # the stubs lack it

    async def send_serialized_message(self, message: bytes) -> None:
        """Nobody hears it; the writer learns that from the status."""

    async def send_receive_close(self) -> None:
        """Nobody hears it."""
