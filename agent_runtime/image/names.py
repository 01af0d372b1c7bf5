"""DNS resolver for registries, with a separate thread for each name.

The event loop's own lookups share two threads for the whole node, so a few images on a registry whose DNS server does
not answer would block every other pull.
"""

import asyncio
import socket
from contextlib import suppress
from threading import Thread

from aiohttp.abc import AbstractResolver, ResolveResult

PATIENCE_SECONDS = 12.0
"""The C library retries each DNS server after 5 s, so one lost packet must not cause a timeout."""
AT_ONCE = 64

_Addresses = list[tuple[int, str]]


class Names(AbstractResolver):
    """One per daemon. Concurrent callers for the same name share one lookup."""

    def __init__(self) -> None:
        self._asked: dict[str, asyncio.Future[_Addresses]] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Raises OSError that names the host, also when no answer comes in time."""
        answer = self._asked.get(host)
        if answer is None:
            if len(self._asked) >= AT_ONCE:
                raise socket.gaierror(socket.EAI_AGAIN, f"too many pending DNS lookups ({AT_ONCE})")
            answer = self._asked[host] = asyncio.get_running_loop().create_future()
            Thread(target=_look_up, args=(host, answer), name="registry-name", daemon=True).start()
            answer.add_done_callback(lambda _: self._asked.pop(host))
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                found = await asyncio.shield(answer)
        except TimeoutError as error:
            raise socket.gaierror(socket.EAI_AGAIN, f"DNS lookup of {host} timed out") from error
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=kind,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST,
            )
            for kind, address in found
            if family in (socket.AF_UNSPEC, kind)
        ]

    async def close(self) -> None:
        """Nothing to close: threads that still wait end with the look-up, or the daemon."""


def _look_up(host: str, answer: asyncio.Future[_Addresses]) -> None:
    found: _Addresses = []
    failure: OSError | None = None
    try:
        for kind, _, _, _, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM):
            # A link-local address is only usable with its interface name.
            found.append(
                (kind, socket.getnameinfo(address, _NUMBERS)[0] if kind == socket.AF_INET6 else str(address[0]))
            )
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else None
        failure = socket.gaierror(socket.EAI_NONAME, f"the address of {host} is not known: {reason or error}")

    def tell() -> None:
        if failure is not None:
            answer.set_exception(failure)
            answer.exception()  # mark it as retrieved: the callers may have gone
        else:
            answer.set_result(found)

    with suppress(RuntimeError):  # the loop has ended meanwhile
        answer.get_loop().call_soon_threadsafe(tell)


_NUMBERS = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
