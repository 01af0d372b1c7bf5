"""Workarounds for gRPC bugs, inserted between a grpc.aio call and its core (Cython) object.

That object is private to grpcio. If a release changes it, calls go on without the workaround, and a warning says so.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any

import grpc.aio

from pyswarm.common.concurrency.timeouts import wait_shielded
from pyswarm.common.log import get_logger


def preserve_status(call: Any) -> None:
    """Keep a failed write from replacing the real status of a call with streamed requests."""
    _wrap_core(call, _StatusPreserving, 'a stream that its peer ends may report "Internal error from Core"')


def release_call(call: Any) -> None:
    """End a call and release its core object, which holds unread messages and is otherwise in a reference cycle.

    The core also keeps reconnecting for a closed channel while any of its calls exist (grpcio 1.85), and a call lives
    as long as the traceback of its error. An agent that had failed for a while would dial for all its past attempts at
    once, and keep a slow manager from ever completing a handshake.
    """
    call.cancel()
    _wrap_core(call, _EndedCall, "a closed channel may keep reconnecting")


async def read_to_completion(read: Awaitable[Any]) -> Any:
    """Await a call's `read`, which goes on if the caller is cancelled, until a message arrives or the call ends.

    gRPC never frees a message that arrives for a cancelled read: `execute_batch` then skips `Tag.event`.
    """
    reading = asyncio.ensure_future(read)
    try:
        return await wait_shielded(reading)
    except asyncio.CancelledError:
        reading.add_done_callback(lambda _: reading.cancelled() or reading.exception())
        raise


def _wrap_core(call: Any, wrapper: Callable[[Any], object], consequence: str) -> None:
    try:
        call._cython_call = wrapper(call._cython_call)
    except (AttributeError, TypeError) as error:
        _warn_once(consequence, str(error))


@cache
def _warn_once(consequence: str, reason: str) -> None:
    get_logger(__name__).warning(
        "failed to apply a workaround to this version of grpcio; install the one in pyswarm's requirements.lock",
        consequence=consequence,
        reason=reason,
    )


class _StatusPreserving:
    """Makes a failed write wait for the peer's final status.

    A write after the peer has ended the call fails, and gRPC then replaces the peer's status with "Internal error from
    Core" (grpc/grpc#36066).
    """

    def __init__(self, core: Any) -> None:
        self._core = core
        self._set_internal_error = core.set_internal_error

    def __getattr__(self, name: str) -> Any:
        return getattr(self._core, name)

    def set_internal_error(self, reason: str) -> None:
        # A write that the core did not even start is different: no status may ever arrive for such a call.
        if not reason.startswith('Failed "execute_batch"'):
            self._set_internal_error(reason)


class _EndedCall:
    """Reports an ended call's outcome to late readers. Implements what `grpc.aio._call` needs of an `_AioCall`."""

    _channel = None
    """When grpcio 1.80 closes a channel, it reads this of every call that still has a task."""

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
        """Ignored: the call already has its status."""

    async def status(self) -> Any:
        return self._status

    async def initial_metadata(self) -> Any:
        return self._initial_metadata

    async def receive_serialized_message(self) -> Any:
        return grpc.aio.EOF  # type: ignore[attr-defined]  # the stubs lack it

    async def send_serialized_message(self, message: bytes) -> None:
        """Dropped; the writer learns from the status that the call has ended."""

    async def send_receive_close(self) -> None:
        """Dropped: the call has ended."""
