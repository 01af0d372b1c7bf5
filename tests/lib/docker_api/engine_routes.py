"""Routes that need no daemon, one for each kind of response, for the tests of the HTTP layer."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import (
    RAW_STREAM,
    Buffered,
    Hijacked,
    OnDisconnect,
    Response,
    Streamed,
    empty,
    json_response,
    progress,
)
from pyswarm.engine.http.router import Router, Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.proto import errors

routes = Routes()
ended: dict[str, asyncio.Event] = {}
"""By stream name: set when the stream has been closed."""

made: dict[str, int] = {}
"""By stream name: how many chunks have been requested from it."""


def router() -> Router:
    return Router({"t": ("engine_routes",)}, "lib.docker_api")


@routes.on("GET", "/t/{name}")
async def plain(request: Request) -> Response:
    return Buffered(200, f"{request.name} {request.version[1]} {request.flag('all')}".encode())


@routes.on("GET", "/t/{name}/json")
async def ending(request: Request) -> Response:
    return json_response(request.name)


@routes.on("POST", "/t/echo")
async def echo(request: Request) -> Response:
    return Buffered(200, await request.body(1 << 21))


@routes.on("POST", "/t/typed")
async def typed(request: Request) -> Response:
    return json_response((await request.json(typed=True)).inner("HostConfig").integer("Memory"), 201)


@routes.on("POST", "/t/same")
async def same(_: Request) -> Response:
    return empty(304)


@routes.on("POST", "/t/fail", precondition=403)
async def fail(request: Request) -> Response:
    raise getattr(errors, request.text("with"))("no such image: x", remedy="Pull it.")


@routes.on("POST", "/t/cat")
async def cat(request: Request) -> Response:
    async def talk(wire: Wire) -> None:
        heard = b""
        while data := await wire.read():
            heard += data
        await wire.write(b"<" + heard + b">")

    return Hijacked(talk, request.headers.get("upgrade", ""), RAW_STREAM)


@routes.on("GET", "/t/pull")
async def pull(request: Request) -> Response:
    async def updates() -> AsyncGenerator[dict[str, Any], None]:
        if request.flag("begins"):
            yield {"status": "a"}
        raise errors.NotFound("gone")

    return progress(updates())


@routes.on("GET", "/t/tar")
async def tar(request: Request) -> Response:
    async def chunks() -> AsyncGenerator[bytes, None]:
        yield b"ab"
        await asyncio.sleep(0)
        if request.flag("breaks"):
            raise errors.Unavailable("gone")
        yield b"c"

    return Streamed(chunks())


@routes.on("GET", "/t/{name}/stream")
async def stream(request: Request) -> Response:
    async def chunks() -> AsyncGenerator[bytes, None]:
        try:
            yield b""
            for _ in range(request.integer("pieces") or 0):
                made[request.name] += 1
                yield bytes(65536)
            if not request.integer("pieces"):
                await asyncio.Event().wait()
        finally:
            ended[request.name].set()

    return Streamed(chunks(), on_disconnect=OnDisconnect[request.text("gone")])
