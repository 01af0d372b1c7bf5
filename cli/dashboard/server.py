"""The dashboard's routes and its listener."""

import errno
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from aiohttp import web

from pyswarm.cli.dashboard.backend import Backend
from pyswarm.cli.dashboard.security import authenticated_socket, require_origin, secure_application, static_response
from pyswarm.cli.dashboard.tab import Tab
from pyswarm.cli.dashboard.terminal import routes as terminal
from pyswarm.proto.errors import FailedPrecondition

HOST: Final = "127.0.0.1"
_STATIC: Final = Path(__file__).parent / "static"
_SHUTDOWN_SECONDS: Final = 0.5


@asynccontextmanager
async def listening(backend: Backend, port: int) -> AsyncIterator[int]:
    """Serve on loopback and yield the port; 0 asks for a free one. Raises FailedPrecondition."""
    runner = web.AppRunner(_application(backend), access_log=None, shutdown_timeout=_SHUTDOWN_SECONDS)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, HOST, port).start()
        except OSError as error:
            raise FailedPrecondition(
                f"cannot listen on {HOST}:{port}: {os.strerror(error.errno or errno.EIO)}",
                remedy="Choose another --port, or leave it out to get a free one.",
            ) from error
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


def _application(backend: Backend) -> web.Application:
    files = {path.name: path for path in _STATIC.iterdir()}

    async def static_file(request: web.Request) -> web.Response:
        if (path := files.get(request.match_info["name"])) is None:
            raise web.HTTPNotFound
        return static_response(path)

    async def shell(_: web.Request) -> web.Response:
        return static_response(files["index.html"])

    async def exchange_key(request: web.Request) -> web.Response:
        require_origin(request)
        if (token := backend.credentials.redeem((await request.read()).decode(errors="replace"))) is None:
            raise web.HTTPForbidden(text="The key is unknown, used or expired.\n")
        return web.Response(text=token)

    async def tab(request: web.Request) -> web.WebSocketResponse:
        async with authenticated_socket(request, backend.credentials) as socket:
            await Tab(backend, socket).run()
        return socket

    app = secure_application()
    app.router.add_post("/session", exchange_key)
    app.router.add_get("/socket", tab)
    app.router.add_get("/static/{name:.*}", static_file)
    terminal.add_routes(app, backend)
    backend.has_terminal = terminal.is_installed()
    app.router.add_get("/{page:.*}", shell)
    return app
