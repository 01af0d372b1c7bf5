"""The dashboard's HTTP security: Host and Origin checks, response headers, and authenticated WebSockets.

Any local user and any web page can reach a loopback port. So there are no cookies, which browsers also send to other
ports, and nothing but static files is served without the token.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from aiohttp import WSCloseCode, WSMsgType, web

from pyswarm.cli.dashboard.credentials import Credentials

LOCKED: Final = 4401
"""The WebSocket close code for a client that did not send the token as its first message."""

TOKEN_SECONDS: Final = 10.0
_PING_SECONDS: Final = 30.0
_CLOSE_SECONDS: Final = 1.0

_LOOPBACK_HOST: Final = re.compile(r"(?:127\.0\.0\.1|localhost|\[::1\])(?::[0-9]{1,5})?")
"""Any port is accepted, because `ssh -L` may forward a different local port."""

_CONTENT_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".mjs": "text/javascript",
    ".svg": "image/svg+xml",
}
"""`mimetypes` is not used, because on Windows it reads the registry, where `.js` may be text/plain."""

_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}

_SOCKETS: Final = web.AppKey("sockets", set[web.WebSocketResponse])


class _NotAuthenticated(Exception):
    def __init__(self, socket: web.WebSocketResponse) -> None:
        self.socket = socket


def secure_application() -> web.Application:
    """Return an application in which every route has the checks and headers of this module."""
    app = web.Application(middlewares=[_check_request], client_max_size=4096)
    app[_SOCKETS] = set()
    app.on_response_prepare.append(_add_headers)
    app.on_shutdown.append(_close_sockets)
    return app


def content_security_policy(*, inline_styles: bool = False) -> str:
    styles = "'self' 'unsafe-inline'" if inline_styles else "'self'"
    return (
        f"default-src 'none'; script-src 'self'; connect-src 'self'; img-src 'self'; style-src {styles}; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
        "trusted-types fragments"
    )


def static_response(path: Path) -> web.Response:
    content_type = _CONTENT_TYPES.get(path.suffix, "text/plain")
    return web.Response(body=path.read_bytes(), content_type=content_type, charset="utf-8")


def require_origin(request: web.Request) -> None:
    """Refuse a request that does not come from one of the dashboard's own pages."""
    if request.headers.getall("Origin", []) != [f"http://{request.host}"]:
        raise web.HTTPForbidden(text="Refused: the request does not come from the dashboard's own page (Origin).\n")


@asynccontextmanager
async def authenticated_socket(
    request: web.Request, credentials: Credentials, *, max_message_bytes: int = 16 * 1024
) -> AsyncIterator[web.WebSocketResponse]:
    """Yield a WebSocket whose first message was the token. Otherwise, close it without running the block."""
    require_origin(request)
    socket = web.WebSocketResponse(
        max_msg_size=max_message_bytes, heartbeat=_PING_SECONDS, timeout=_CLOSE_SECONDS, compress=False
    )
    await socket.prepare(request)
    request.app[_SOCKETS].add(socket)
    try:
        if not credentials.is_token(await _first_text(socket)):
            await socket.close(code=LOCKED)
            raise _NotAuthenticated(socket)
        yield socket
        await socket.close()
    finally:
        request.app[_SOCKETS].discard(socket)


async def _first_text(socket: web.WebSocketResponse) -> str:
    try:
        # Do not use the timeout of `receive`, which restarts with each ping.
        async with asyncio.timeout(TOKEN_SECONDS):
            message = await socket.receive()
    except TimeoutError:
        return ""
    return str(message.data) if message.type is WSMsgType.TEXT else ""


@web.middleware
async def _check_request(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    # Another name that resolves to loopback would make a foreign page same-origin (DNS rebinding).
    if not _LOOPBACK_HOST.fullmatch(request.headers.get("Host", "")):
        raise web.HTTPForbidden(text="Refused: open the dashboard as 127.0.0.1 or localhost (Host).\n")
    if "Origin" in request.headers:
        require_origin(request)
    try:
        return await handler(request)
    except _NotAuthenticated as refusal:
        return refusal.socket


async def _add_headers(_: web.Request, response: web.StreamResponse) -> None:
    response.headers.setdefault("Content-Security-Policy", content_security_policy())
    response.headers.update(_HEADERS)


async def _close_sockets(app: web.Application) -> None:
    async with asyncio.TaskGroup() as group:
        for socket in app[_SOCKETS]:
            group.create_task(socket.close(code=WSCloseCode.GOING_AWAY, drain=False))
