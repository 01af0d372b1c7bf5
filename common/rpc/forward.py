"""Forward leader-only calls to the leader: one hop at most, with the original caller's identity.

Requests are forwarded as bytes, which manager/api/unknown_fields.py has encoded anew from their declared fields.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc
import grpc.aio
import msgspec

from pyswarm.common.log import get_logger
from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.handlers import ReportedRefusal, encode_response
from pyswarm.common.rpc.identity import CALLER_KEY, FORWARDED_KEY, current_caller
from pyswarm.proto.codec.messages import check_understood
from pyswarm.proto.errors import (
    NoLeader,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    SwarmError,
    Unavailable,
    Unreachable,
)

log = get_logger(__name__)

MAY_BE_APPLIED = "The request may have been applied: check before you retry it."

FORMER_LEADER_GRACE_SECONDS = 1.0
"""How long a former leader may take to answer the calls that were forwarded to it. If it is reachable, it answers at
once. If it is partitioned, it would otherwise keep the caller waiting until the connection times out.
"""

ELECTION_SECONDS = 3.0
"""How long a call waits while there is no leader: several elections of the default length."""

RETRY_SECONDS = 0.1

Leadership = Callable[[], tuple[bool, str | None]]
"""Returns whether this manager is the leader and ready, and the leader's API address if it is known."""

Refusal = Callable[[], SwarmError | None]
"""Returns an error if this manager can never find a leader again, and None otherwise."""


class _Route:
    """A channel to one leader. It is closed once it has been replaced and its last call has ended."""

    def __init__(self, address: str, channel: grpc.aio.Channel, certificate: bytes) -> None:
        self.address = address
        self.certificate = certificate
        self.channel = channel
        self.is_retired = False
        self.abandoned: set[Any] = set()
        """Calls that were cancelled here before their response arrived."""
        self._in_flight: set[Any] = set()
        self._use_count = 0

    async def retire(self) -> None:
        self.is_retired = True
        await self._close_when_idle()

    def enter(self) -> None:
        self._use_count += 1

    def begin(self, call: Any) -> None:
        self._in_flight.add(call)

    async def leave(self, call: Any | None) -> None:
        """Cancel the call if it has started. This has no effect on a finished call."""
        if call is not None:
            call.cancel()
            self._in_flight.discard(call)
            self.abandoned.discard(call)
        self._use_count -= 1
        await self._close_when_idle()

    def abandon_calls(self) -> None:
        self.abandoned |= self._in_flight
        for call in self._in_flight:
            call.cancel()

    async def _close_when_idle(self) -> None:
        if self.is_retired and self._use_count == 0:
            await self.channel.close(None)


class LeaderForwarder(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """Serves `leader_only` methods locally when this manager leads, and forwards them otherwise."""

    def __init__(
        self,
        leadership: Leadership,
        open_channel: Callable[[str], grpc.aio.Channel],
        *,
        refusal: Refusal = lambda: None,
        certificate: Callable[[], bytes] = bytes,
    ) -> None:
        """`certificate` returns the one that a new channel would present."""
        self._certificate = certificate
        self._leadership = leadership
        self._refusal = refusal
        self._open = open_channel
        self._route: _Route | None = None
        self._superseded: list[_Route] = []
        self._leader_changed = asyncio.Event()
        # The original and the wrapped handler by method, so that each is wrapped only once.
        self._retrying_handlers: dict[str, tuple[Any, Any]] = {}

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or not rule_of(details.method).leader_only:
            return handler
        if not (handler.request_streaming or handler.response_streaming):
            return self._unary_handler(details.method, handler)
        is_leader, _ = self._leadership()
        return handler if is_leader else self._forwarding_handler(details.method, handler)

    async def call_leader(self, method: str, handler: Any, request: bytes, context: Any) -> bytes:
        """Make a unary leader-only call on behalf of the current caller. On the leader, `handler` serves it."""
        response: bytes = await self._unary_handler(method, handler).unary_unary(request, context)
        return response

    async def follow(self, leaders: AsyncIterator[str | None]) -> None:
        """Cancel in-flight calls to a manager that is no longer the known leader. Runs until `leaders` ends.

        `leaders` yields the leader's API address, or None, at each change.
        """
        async for address in leaders:
            # Later waiters need a new event, because this one stays set.
            self._leader_changed.set()
            self._leader_changed = asyncio.Event()
            for route in (self._route, *self._superseded):
                if route is not None and route.address != address:
                    self._schedule_abandon(route)

    async def reconnect(self) -> None:
        """Use a new connection, with the current certificates, for further calls. In-flight calls continue."""
        if (route := self._route) is not None:
            self._superseded.append(route)
            await self._drop(route)

    def end_superseded_calls(self) -> None:
        """End the calls that are still in flight on connections from before a `reconnect`."""
        while self._superseded:
            self._superseded.pop().abandon_calls()

    def _schedule_abandon(self, route: _Route) -> None:
        asyncio.get_running_loop().call_later(FORMER_LEADER_GRACE_SECONDS, self._abandon_unless_leader, route)

    def _abandon_unless_leader(self, route: _Route) -> None:
        if self._leadership()[1] != route.address:
            route.abandon_calls()

    async def close(self) -> None:
        """End in-flight calls and close the channel."""
        route, self._route = self._route, None
        if route is not None:
            await route.channel.close(None)

    def _forwarding_handler(self, method: str, handler: Any) -> Any:
        if handler.request_streaming and handler.response_streaming:
            return grpc.stream_stream_rpc_method_handler(self._streamed_response(method, "stream_stream"))
        if handler.request_streaming:
            return grpc.stream_unary_rpc_method_handler(self._single_response(method, "stream_unary"))
        return grpc.unary_stream_rpc_method_handler(self._streamed_response(method, "unary_stream"))

    def _unary_handler(self, method: str, handler: Any) -> Any:
        """Return a handler that decides at each attempt whether to serve the call locally or forward it."""
        cached, retrying = self._retrying_handlers.get(method, (None, None))
        if cached is not handler:
            retrying = grpc.unary_unary_rpc_method_handler(self._with_retries(self._serve_or_forward(method, handler)))
            self._retrying_handlers[method] = (handler, retrying)
        return retrying

    def _serve_or_forward(self, method: str, handler: Any) -> Callable[[Any, Any], Awaitable[bytes]]:
        forward = self._single_response(method, "unary_unary")
        rule = rule_of(method)
        is_user_write = rule.local and not rule.only_looks

        async def behaviour(request: bytes, context: Any) -> bytes:
            is_leader, _ = self._leadership()
            if not is_leader:
                return await forward(request, context)
            decoded = handler.request_deserializer(request)
            if is_user_write:
                check_understood(decoded)
            return encode_response(handler, await handler.unary_unary(decoded, context))

        return behaviour

    def _single_response(self, method: str, kind: str) -> Callable[[Any, Any], Awaitable[bytes]]:
        async def behaviour(request: Any, context: Any) -> bytes:
            async with self._call(method, kind, request, context) as call:
                response: bytes = await call
                return response

        return behaviour

    def _with_retries(
        self, behaviour: Callable[[Any, Any], Awaitable[bytes]]
    ) -> Callable[[Any, Any], Awaitable[bytes]]:
        """Retry a call during a leader change. That is safe: NoLeader and NotLeader mean that nothing was done.

        A call that was forwarded to this manager is not retried here: the forwarder retries it, perhaps elsewhere.
        """

        async def retrying(request: Any, context: Any) -> bytes:
            loop = asyncio.get_running_loop()
            deadline = loop.time() + ELECTION_SECONDS
            while True:
                leader_changed = self._leader_changed
                try:
                    return await behaviour(request, context)
                except (NoLeader, NotLeader):
                    if loop.time() >= deadline or FORWARDED_KEY in dict(context.invocation_metadata()):
                        raise
                # No event signals that an elected leader has become ready, so also retry on a timer.
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_SECONDS):
                        await leader_changed.wait()

        return retrying

    def _streamed_response(self, method: str, kind: str) -> Callable[[Any, Any], AsyncIterator[bytes]]:
        async def behaviour(request: Any, context: Any) -> AsyncIterator[bytes]:
            async with self._call(method, kind, request, context) as call:
                async for response in call:
                    yield response

        return behaviour

    @asynccontextmanager
    async def _call(self, method: str, kind: str, request: Any, context: Any) -> AsyncIterator[Any]:
        if self._route is not None and self._route.certificate != self._certificate():
            await self.reconnect()  # the leader refuses a connection once the certificate that opened it has expired
        metadata = dict(context.invocation_metadata())
        # This may be this manager's own address, if it was elected since the last check.
        _, address = self._leadership()
        if FORWARDED_KEY in metadata:
            raise NotLeader("the call was forwarded to a manager that is not the leader", leader=address or "")
        if (refusal := self._refusal()) is not None:
            raise refusal
        if address is None:
            raise NoLeader("the cluster has no leader")
        caller = current_caller()
        forwarded_metadata = ((FORWARDED_KEY, "1"), (CALLER_KEY, msgspec.msgpack.encode(caller)))
        previous_route, route = self._route, self._enter_route(address)
        call = None
        try:
            if previous_route is not None and previous_route is not route:
                self._schedule_abandon(previous_route)
                await previous_route.retire()
            call = getattr(route.channel, kind)(method)(
                request, metadata=forwarded_metadata, timeout=context.time_remaining()
            )
            route.begin(call)
            yield call
        except Unreachable as error:
            # The next call opens a fresh channel: with the current certificate, and without backoff.
            await self._drop(route)
            raise _leader_unreachable(
                method, _former_leader_timeout(address) if call in route.abandoned else error
            ) from error
        except asyncio.CancelledError as error:
            if call not in route.abandoned:
                raise  # the caller has gone
            await self._drop(route)
            raise _leader_unreachable(method, _former_leader_timeout(address)) from error
        except PermissionDenied as error:
            # The leader sees this manager as its peer: only this manager knows the real caller.
            log.warning("call refused", method=method, peer=caller.peer, by=address, reason=error.message)
            raise ReportedRefusal(error) from error
        finally:
            # If the caller has gone, cancel the call at the leader.
            await route.leave(call)

    def _enter_route(self, address: str) -> _Route:
        if self._route is None or self._route.address != address:
            self._route = _Route(address, self._open(address), self._certificate())
        self._route.enter()
        return self._route

    async def _drop(self, route: _Route) -> None:
        if self._route is route:
            self._route = None
        await route.retire()


def _former_leader_timeout(address: str) -> Unreachable:
    return Unreachable(f"{address} stopped responding and is no longer the leader")


def _leader_unreachable(method: str, error: Unreachable) -> Unavailable:
    """Return the error for a caller whose own manager works but cannot reach the leader.

    It also states whether the leader may have executed the call: not if it was never sent, or is read-only.
    """
    if error.was_sent and not rule_of(method).only_looks:
        return OutcomeUnknown(
            f"the leader did not answer: {error.message}", remedy=f"{NoLeader.remedy}\n{MAY_BE_APPLIED}"
        )
    # If the call was never sent, the leader may be dead and an election imminent.
    cls = Unavailable if error.was_sent else NoLeader
    return cls(f"this manager cannot reach the leader: {error.message}", remedy=NoLeader.remedy)
