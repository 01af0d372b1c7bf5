"""Serve the terminal's page, static files and WebSocket. shell.py runs the shell for an authorized request."""

import shlex
from functools import partial
from pathlib import Path
from typing import Final

from aiohttp import web

from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.dashboard.actions import write_refusal
from pyswarm.cli.dashboard.backend import Backend
from pyswarm.cli.dashboard.security import authenticated_socket, content_security_policy, static_response
from pyswarm.cli.dashboard.terminal.shell import receive_open, run_shell
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, SwarmError

STATIC: Final = Path(__file__).with_name("static")
XTERM: Final = Path(__file__).with_name("xterm")

_OWN_FILES: Final = ("terminal.js", "terminal.css")
_XTERM_FILES: Final = ("xterm.js", "xterm.css", "addon-fit.js")
_MESSAGE_BYTES_MAX: Final = 32 * 1024
"""The page sends input in pieces of half that size."""


def is_installed() -> bool:
    """Whether this installation has xterm.js."""
    return all((XTERM / name).is_file() for name in _XTERM_FILES)


def add_routes(app: web.Application, backend: Backend) -> None:
    app.router.add_get("/terminal/static/{name}", _static_file)
    app.router.add_get("/terminal/socket", partial(_socket, backend))
    app.router.add_get("/terminal/{task}", _page)


async def _page(_: web.Request) -> web.Response:
    response = static_response(STATIC / "terminal.html")
    # xterm.js sets its colours and cell sizes in <style> elements.
    response.headers["Content-Security-Policy"] = content_security_policy(inline_styles=True)
    return response


async def _static_file(request: web.Request) -> web.Response:
    name = request.match_info["name"]
    if name in _OWN_FILES:
        return static_response(STATIC / name)
    if name in _XTERM_FILES and is_installed():
        return static_response(XTERM / name)
    raise web.HTTPNotFound


async def _socket(backend: Backend, request: web.Request) -> web.WebSocketResponse:
    async with authenticated_socket(request, backend.credentials, max_message_bytes=_MESSAGE_BYTES_MAX) as socket:
        command = ""
        try:
            try:
                message = await receive_open(socket)
                # The managers enforce roles too, but only the dashboard knows of --read-only.
                if refusal := write_refusal(backend.viewer):
                    raise PermissionDenied(f"The terminal is not available. {refusal}")
                if not is_installed():
                    command = f"{backend.command} service exec -it {shlex.quote(message.task)} sh"
                    raise FailedPrecondition("This installation lacks xterm.js. Run this command in your own terminal:")
                await run_shell(socket, RelayClient(backend.client.channel), message, cluster=backend.name)
            except SwarmError as error:
                await socket.send_json({"type": "error", "message": str(error), "command": command})
        except ConnectionError:
            await socket.close()  # the tab was closed, so the error cannot be reported
    return socket
