"""Routes that need no daemon, one for each kind of response, for the tests of the HTTP layer."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

from pyswarm.engine.http.answers import (
    RAW_STREAM,
    Answer,
    Hijacked,
    Streamed,
    WhenGone,
    Whole,
    empty,
    json_answer,
    progress,
)
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Router, Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.proto import errors

routes = Routes()
ended: dict[str, asyncio.Event] = {}
"""By stream name: set when the stream has been closed."""

made: dict[str, int] = {}
"""By stream name: how many chunks have been requested from it."""


def router() -> Router:
    return Router({"t": ("engine_routes",)}, "lib")


@routes.on("GET", "/t/{name}")
async def plain(request: Request) -> Answer:
    return Whole(200, f"{request.name} {request.version[1]} {request.flag('all')}".encode())


@routes.on("GET", "/t/{name}/json")
async def ending(request: Request) -> Answer:
    return json_answer(request.name)


@routes.on("POST", "/t/echo")
async def echo(request: Request) -> Answer:
    return Whole(200, await request.body(1 << 21))


@routes.on("POST", "/t/typed")
async def typed(request: Request) -> Answer:
    return json_answer((await request.json(typed=True)).inner("HostConfig").whole("Memory"), 201)


@routes.on("POST", "/t/same")
async def same(_: Request) -> Answer:
    return empty(304)


@routes.on("POST", "/t/fail", precondition=403)
async def fail(request: Request) -> Answer:
    raise getattr(errors, request.text("with"))("no such image: x", remedy="Pull it.")


@routes.on("POST", "/t/cat")
async def cat(request: Request) -> Answer:
    async def talk(wire: Wire) -> None:
        heard = b""
        while data := await wire.read():
            heard += data
        await wire.write(b"<" + heard + b">")

    return Hijacked(talk, request.headers.get("upgrade", ""), RAW_STREAM)


@routes.on("GET", "/t/pull")
async def pull(request: Request) -> Answer:
    async def news() -> AsyncGenerator[dict[str, Any], None]:
        if request.flag("begins"):
            yield {"status": "a"}
        raise errors.NotFound("gone")

    return progress(news())


@routes.on("GET", "/t/tar")
async def tar(request: Request) -> Answer:
    async def pieces() -> AsyncGenerator[bytes, None]:
        yield b"ab"
        await asyncio.sleep(0)
        if request.flag("breaks"):
            raise errors.Unavailable("gone")
        yield b"c"

    return Streamed(pieces())


@routes.on("GET", "/t/{name}/stream")
async def stream(request: Request) -> Answer:
    async def pieces() -> AsyncGenerator[bytes, None]:
        try:
            yield b""
            for _ in range(request.whole("pieces") or 0):
                made[request.name] += 1
                yield bytes(65536)
            if not request.whole("pieces"):
                await asyncio.Event().wait()
        finally:
            ended[request.name].set()

    return Streamed(pieces(), when_gone=WhenGone[request.text("gone")])
