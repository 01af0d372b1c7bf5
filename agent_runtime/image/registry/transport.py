"""HTTP transport for registries: DNS, proxies, certificates, redirects, and which hosts may use plain HTTP.

The registry protocol itself is in `client.py`.
"""

import asyncio
import ipaddress
import re
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any

import aiohttp
from yarl import URL

from pyswarm.agent_runtime.image.registry.manifest_cache import ManifestCache
from pyswarm.agent_runtime.image.registry.proxies import proxy_for
from pyswarm.agent_runtime.image.registry.resolver import ThreadPerNameResolver
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.common.concurrency.retry import StatusCallback
from pyswarm.common.node.offline import offline_reason
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, Unavailable

CONNECT_SECONDS = 5.0
RESPONSE_SECONDS = 300.0
"""Timeout until a response begins. A pull-through cache may first have to fetch a whole layer from upstream."""
METADATA_SECONDS = 30.0
"""Timeout until a response with a manifest or a token begins, and again until it is complete."""
STALL_SECONDS = 30.0
STALL_BYTES = 16 * 1024
"""A body counts as stalled if fewer than STALL_BYTES arrive within STALL_SECONDS."""
REDIRECTS_MAX = 10
_REDIRECTS = {301, 302, 303, 307, 308}
_KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1), (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10), (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
)  # fmt: skip
"""TCP keepalive: a request that waits for minutes must detect a dead peer within a minute."""


Body = AsyncIterator[bytes] | bytes | dict[str, str] | None
"""A request body: a stream of unknown length, bytes, or a form."""


class ResponseTimeout(TimeoutError):
    """A server accepted the connection and did not begin to answer in time."""


class HttpTransport:
    """Makes HTTP requests to registries."""

    def __init__(self, settings: RegistrySettings) -> None:
        self._settings = settings
        self._resolver = ThreadPerNameResolver()
        self.rate_limits = RateLimits()
        self.manifests = ManifestCache()
        self.offline_reason = offline_reason(settings.environment)

    def uses_plain_http(self, host: str) -> bool:
        return uses_plain_http(host, self._settings.insecure)

    def session(self, check_connection: Callable[[str, int], None] | None = None) -> aiohttp.ClientSession:
        """Return a session for `request`, which the caller must close.

        `check_connection` gets the IP address and port of each connection, and raises OSError to prevent it.
        """

        def new_socket(address: Any) -> socket.socket:
            if check_connection is not None:
                check_connection(*address[4][:2])
            return _keepalive_socket(address)

        connector = aiohttp.TCPConnector(resolver=self._resolver, socket_factory=new_socket)
        # The reader of the body detects stalls. `connect` would also count the wait for other connections.
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS)
        return aiohttp.ClientSession(
            connector=connector,
            timeout=timeout,
            # Digests and checksums cover the stored bytes, so nothing is decompressed, and nothing may be compressed.
            auto_decompress=False,
            headers={"Accept-Encoding": "identity"},
            # Harbor demands a CSRF token from a client that returns its session cookie.
            cookie_jar=aiohttp.DummyCookieJar(),
        )

    @asynccontextmanager
    async def request(
        self,
        session: aiohttp.ClientSession,
        method: str,
        address: str,
        *,
        headers: Mapping[str, str],
        authorization: str = "",
        data: Body = None,
        is_metadata: bool = False,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield the response to a request, following redirects. `authorization` is only sent to the first host.

        Raises PermissionDenied for a redirect from TLS to plain HTTP, FailedPrecondition for unreadable certificates,
        ResponseTimeout, and what aiohttp raises.
        """
        # Registries redirect to signed URLs, and quoting one again could invalidate its signature.
        url = start = URL(address, encoded=True)
        for _ in range(REDIRECTS_MAX):
            self.check_transport(start, url)
            auth_header = {"Authorization": authorization} if authorization and url.origin() == start.origin() else {}
            async with _response_timeout(METADATA_SECONDS if is_metadata else RESPONSE_SECONDS) as limit:
                response = await session.request(
                    method,
                    url,
                    headers={**headers, **auth_header},
                    data=_extending_deadline(data, limit) if isinstance(data, AsyncIterator) else data,
                    allow_redirects=False,
                    proxy=proxy_for(str(url), self._settings.environment),
                    ssl=self._tls(url),
                )
            async with response:
                is_followed = method == "GET" or (method == "HEAD" and is_metadata)
                if response.status not in _REDIRECTS or "Location" not in response.headers or not is_followed:
                    yield response
                    return
                url = url.join(URL(response.headers["Location"], encoded=True))
        raise aiohttp.ClientError(f"more than {REDIRECTS_MAX} redirects")

    async def speaks_tls(self, session: aiohttp.ClientSession, host: str) -> bool:
        """Return whether a host completes a TLS handshake. Raises FailedPrecondition for unreadable certificates."""
        try:
            async with self.request(session, "GET", f"https://{host}/v2/", headers={}, is_metadata=True):
                return True
        except (aiohttp.ClientConnectorError, aiohttp.ClientHttpProxyError, TimeoutError):
            return False
        except aiohttp.ClientError:
            return True  # the handshake succeeded; it may require a client certificate

    def check_transport(self, start: URL, url: URL) -> None:
        """Reject a redirect from TLS to plain HTTP. Raises PermissionDenied."""
        if start.scheme == "https" and url.scheme != "https" and not self._is_insecure(url):
            raise PermissionDenied(
                f"registry {start.host} redirects to {url.host} without TLS",
                remedy="List that host under insecure-registries in config.toml if you trust it.",
            )

    def _is_insecure(self, url: URL) -> bool:
        return self.uses_plain_http(f"{url.host_subcomponent}:{url.port}")

    def _tls(self, url: URL) -> ssl.SSLContext | bool:
        """Return the TLS settings for a host: its own certificates if configured, otherwise the system's.

        As in Docker, the certificate of a host that may use plain HTTP is not verified.
        """
        if url.scheme != "https":
            proxy = proxy_for(str(url), self._settings.environment) or ""
            return system_tls_context() if proxy.lower().startswith("https:") else True
        is_verified = not self._is_insecure(url)
        for directory in self._settings.certificates:
            for name in (f"{url.host}:{url.port}", url.host or ""):
                if (directory / name).is_dir():
                    return _context(directory / name, is_verified=is_verified)
        return system_tls_context() if is_verified else False


@asynccontextmanager
async def _response_timeout(seconds: float) -> AsyncIterator[asyncio.Timeout]:
    try:
        async with asyncio.timeout(seconds) as limit:
            yield limit
    except TimeoutError as error:
        if limit.expired():
            raise ResponseTimeout(f"no response within {seconds:g} s") from error
        raise


@cache
def system_tls_context() -> ssl.SSLContext:
    """Return the context that trusts the system's CAs. Unlike aiohttp's own, it verifies alike on every Python."""
    context = client_tls_context()
    context.set_alpn_protocols(["http/1.1"])
    return context


def _context(directory: Path, *, is_verified: bool) -> ssl.SSLContext:
    """Trust `*.crt` besides the system's CAs, and use each `NAME.cert` with `NAME.key` as a client certificate."""
    context = client_tls_context()
    if not is_verified:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    file = directory
    try:
        for file in sorted(directory.glob("*.crt")):
            context.load_verify_locations(file)
        for file in sorted(directory.glob("*.cert")):
            context.load_cert_chain(file, file.with_suffix(".key"))
    except OSError as error:  # includes `ssl.SSLError`
        raise FailedPrecondition(
            f"the certificate {file} cannot be used: {error}",
            remedy="Use PEM files: *.crt for CAs, NAME.cert and NAME.key for a client certificate.",
        ) from error
    return context


async def _extending_deadline(body: AsyncIterator[bytes], limit: asyncio.Timeout) -> AsyncIterator[bytes]:
    """Restart the response timeout with each chunk that is sent."""
    async for chunk in body:
        limit.reschedule(asyncio.get_running_loop().time() + RESPONSE_SECONDS)
        yield chunk


def _keepalive_socket(address: Any) -> socket.socket:
    sock = socket.socket(*address[:3])
    for option in _KEEPALIVE:
        sock.setsockopt(*option)
    return sock


def uses_plain_http(host: str, insecure: Sequence[str]) -> bool:
    """Return whether a registry uses plain HTTP: it is loopback, or the administrator allowed it."""
    name = re.sub(r":\d+$", "", host)
    if name == "localhost" or host in insecure or name in insecure:
        return True
    try:
        address = unmapped_address(name.strip("[]"))
    except ValueError:
        return False
    if address.is_loopback:
        return True
    for allowed in insecure:
        try:
            if address in ipaddress.ip_network(allowed, strict=False):
                return True
        except ValueError:
            continue
    return False


class RateLimits:
    """The time until which this node must not contact each registry. Asking earlier could prolong the rate limit."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def block(self, host: str, seconds: float) -> None:
        self._until[host] = max(self._until.get(host, 0.0), asyncio.get_running_loop().time() + seconds)

    async def wait(self, host: str, on_status: StatusCallback, *, seconds_max: float) -> None:
        """Wait until a registry may be asked again. Raises Unavailable if that is more than `seconds_max` away."""
        while (remaining := self._until.get(host, 0.0) - asyncio.get_running_loop().time()) > 0:
            if remaining > seconds_max:
                raise Unavailable(
                    f"toomanyrequests: too many requests to {host}; retry in {remaining:.0f} s",
                    remedy="Try again later.",
                )
            on_status(f"Waiting {remaining:.0f} s: too many requests to {host}")
            await asyncio.sleep(remaining)
        self._until.pop(host, None)
