"""Rate-limit requests for user certificates by source address. Each manager has its own limits."""

from collections import OrderedDict
from collections.abc import Callable, Collection
from ipaddress import IPv6Address, ip_address
from typing import Any, Final

import grpc
import grpc.aio

from pyswarm.common.clock import Clock
from pyswarm.common.rpc.identity import current_caller, host_of
from pyswarm.proto.errors import ResourceExhausted

METHOD: Final = "/pyswarm.v1.UserBootstrap/CertifyUser"

PER_SECOND: Final = 5.0
BURST: Final = 100.0
"""Every command of a CI job requests a certificate, and many jobs may share an address."""

MANAGER_COST: Final = 0.05
"""The token cost of a request from another manager, which forwards for many addresses and has limited each one."""

SOURCES_MAX: Final = 1024


class TokenBuckets:
    """One token bucket for each of the most recent sources."""

    def __init__(self) -> None:
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, source: str, cost: float, *, now: float) -> bool:
        """Return whether the source has enough tokens, and if so take them."""
        tokens, counted_at = self._buckets.pop(source, (BURST, now))
        tokens = min(BURST, tokens + (now - counted_at) * PER_SECOND)
        is_allowed = tokens >= cost
        self._buckets[source] = (tokens - cost if is_allowed else tokens, now)
        if len(self._buckets) > SOURCES_MAX:
            self._buckets.popitem(last=False)
        return is_allowed


def source_of(address: str) -> str:
    """Return the source of `[ipv4:|ipv6:]HOST:PORT`: its address, or for IPv6 its /64, which one host may own."""
    host = host_of(address)
    try:
        parsed = ip_address(host)
    except ValueError:
        return host
    if isinstance(parsed, IPv6Address):
        return str(parsed.ipv4_mapped or f"{IPv6Address(int(parsed) >> 64 << 64)}/64")
    return str(parsed)


class CertifyRateLimiter(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """Runs after the auth interceptor and before the leader forwarder, where the caller's own address is known."""

    def __init__(self, manager_addresses: Callable[[], Collection[str]], clock: Clock) -> None:
        self._manager_addresses = manager_addresses
        self._clock = clock
        self._buckets = TokenBuckets()

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or details.method != METHOD:
            return handler

        async def limited(request: Any, context: Any) -> Any:
            self._charge(source_of(current_caller().peer))
            return await handler.unary_unary(request, context)

        return grpc.unary_unary_rpc_method_handler(limited, handler.request_deserializer, handler.response_serializer)

    def _charge(self, source: str) -> None:
        cost = MANAGER_COST if source in map(source_of, self._manager_addresses()) else 1.0
        if not self._buckets.take(source, cost, now=self._clock.monotonic()):
            raise ResourceExhausted(
                f"too many requests for user certificates from {source}",
                remedy=f"Try again in a few seconds: the limit is {PER_SECOND:g} a second.",
            )
