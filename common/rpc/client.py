"""Open gRPC channels to daemons, and fail over between managers. calls.py translates the errors."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import grpc
import grpc.aio

from pyswarm.common.heartbeat_timing import CONNECT_SECONDS as FIRST_SECONDS
from pyswarm.common.heartbeat_timing import connect_seconds, handshake_timeout_seconds
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.common.rpc.calls import ConnectPhase, InFlightCalls, SwarmChannel
from pyswarm.common.rpc.limits import FLOW_CONTROL_OPTIONS, MESSAGE_MAX_BYTES, NO_LIMIT
from pyswarm.proto.errors import Unavailable

T = TypeVar("T")

CONNECT_SECONDS = 5.0
"""The connect timeout, including the handshake with a possibly busy peer. TCP retransmits after 1 and 3 s."""

_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", NO_LIMIT),
    ("grpc.max_send_message_length", MESSAGE_MAX_BYTES),
    *FLOW_CONTROL_OPTIONS,
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # A manager's DNS name may have a new address. By default, gRPC keeps dialling the old one for 30 s.
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    # Proxy environment variables are meant for the web, never for the cluster's own ports.
    ("grpc.enable_http_proxy", 0),
)

_KEEPALIVE: tuple[tuple[str, Any], ...] = (
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
)
"""Keepalive pings, for long-idle streams over a network that may fail. A node's connection does not use them: it has
heartbeats, and pings from thousands of nodes would cost a manager more than those do. Nor does a unix socket, which
closes when the peer exits.
"""


def _options(connect_seconds: float, *extra: tuple[str, Any]) -> tuple[tuple[str, Any], ...]:
    # gRPC core uses the minimum reconnect backoff as the timeout of a connection attempt.
    return (*_OPTIONS, ("grpc.min_reconnect_backoff_ms", round(connect_seconds * 1000)), *extra)


def _open(
    address: str,
    credentials: grpc.ChannelCredentials,
    in_flight: InFlightCalls,
    connect_seconds: float,
    *extra: tuple[str, Any],
    name: str = MANAGER_NAME,
    label: str = "",
) -> grpc.aio.Channel:
    options = _options(connect_seconds, ("grpc.ssl_target_name_override", name), *extra)
    return SwarmChannel(grpc.aio.secure_channel(address, credentials, options), label or address, in_flight)


def open_channel(
    address: str, credentials: grpc.ChannelCredentials, *, label: str = "", seconds: float | None = None
) -> grpc.aio.Channel:
    """Open a channel to a manager's API at host:port. Calls raise SwarmErrors; close it when done.

    `label` replaces the address in errors, which is useful for a tunnel. `seconds` replaces the connect timeout.
    """
    return _open(address, credentials, InFlightCalls(), seconds or CONNECT_SECONDS, *_KEEPALIVE, label=label)


def open_node_channel(address: str, credentials: grpc.ChannelCredentials, node_id: str) -> grpc.aio.Channel:
    """Open a channel to a node's listener. Only the certificate of this exact node is accepted."""
    return _open(address, credentials, InFlightCalls(), CONNECT_SECONDS, *_KEEPALIVE, name=node_id)


def open_unix_channel(path: str | Path, *extra: tuple[str, Any]) -> grpc.aio.Channel:
    """Open a channel to a daemon's unix socket. Calls raise SwarmErrors; close it when done."""
    # gRPC would send the socket's path as the authority, which its own parser refuses for some paths.
    options = _options(CONNECT_SECONDS, ("grpc.default_authority", "localhost"), *extra)
    return SwarmChannel(grpc.aio.insecure_channel(f"unix:{path}", options), str(path), InFlightCalls())


class ManagerPool:
    """Holds one channel to one of the managers, and fails over to the next when it is unreachable.

    The connect timeouts are defined in `common/heartbeat_timing.py`.
    """

    period: float | None = None
    """The cluster's heartbeat period, once it is known."""

    def __init__(self, addresses: Sequence[str], credentials: Callable[[], grpc.ChannelCredentials]) -> None:
        if not addresses:
            raise ValueError("a pool needs at least one address")
        self._addresses = list(dict.fromkeys(addresses))
        self._credentials = credentials
        self._channel: grpc.aio.Channel | None = None
        self._in_flight = InFlightCalls()
        self._connect_seconds = FIRST_SECONDS
        self._unanswered_since: float | None = None
        """When connection attempts first went unanswered, on the loop's clock."""
        self._channel_address = ""

    @property
    def address(self) -> str:
        """The address of the current manager."""
        return self._addresses[0]

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(self._addresses)

    def channel(self) -> grpc.aio.Channel:
        """Return the channel to the current manager, opening it when needed."""
        if self._channel is None or self._channel_address != self.address:
            self._connect_seconds = self._next_connect_seconds()
            self._in_flight = InFlightCalls()
            self._channel = _open(self.address, self._credentials(), self._in_flight, self._connect_seconds)
            self._channel_address = self.address
        return self._channel

    def _next_connect_seconds(self) -> float:
        timed_out_phase = self._in_flight.timed_out_phase
        if timed_out_phase is not ConnectPhase.TCP_CONNECT:
            self._unanswered_since = None
            is_busy = timed_out_phase is ConnectPhase.HANDSHAKE
            return handshake_timeout_seconds(self._connect_seconds, self.period) if is_busy else FIRST_SECONDS
        now = asyncio.get_running_loop().time()
        self._unanswered_since = now if self._unanswered_since is None else self._unanswered_since
        return connect_seconds(self._connect_seconds, silent_for=now - self._unanswered_since, period=self.period)

    async def fail_over(self, failed: str = "") -> None:
        """Switch to the next manager because `failed` (by default the current one) does not respond.

        Several calls may fail at once with the same manager; the pool moves on once.
        """
        if failed in ("", self.address):
            self._addresses.append(self._addresses.pop(0))
            await self.reconnect()

    async def reconnect(self) -> None:
        """Drop the channel; the next use opens one with fresh credentials. In-flight calls raise Unreachable."""
        channel, self._channel = self._channel, None
        if channel is not None:
            await self._in_flight.end()
            await channel.close(None)

    def update(self, addresses: Iterable[str]) -> None:
        """Update the list of managers. The one in use stays first if it is still listed."""
        unique = list(dict.fromkeys(addresses))
        if unique:
            self._addresses = sorted(unique, key=lambda a: a != self.address)

    async def call(self, invoke: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        """Return `await invoke(channel)`, trying each manager once when one is Unavailable."""
        failure: Unavailable | None = None
        for _ in range(len(self._addresses)):
            address_tried = self.address
            try:
                return await invoke(self.channel())
            except Unavailable as error:
                failure = error
                await self.fail_over(address_tried)
        assert failure is not None
        raise failure

    async def close(self) -> None:
        await self.reconnect()
