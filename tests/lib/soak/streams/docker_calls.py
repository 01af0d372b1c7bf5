"""A recipe for each route of the Docker API that streams its request or its response, by the route's pattern."""

import asyncio
import dis
import json
import os
import select
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from types import CodeType, FunctionType, ModuleType
from typing import Any

from lib.soak.streams.fixtures import IMAGE, LARGE_FILE, NAME, PUSHED_IMAGE, SLOW_REGISTRY
from lib.soak.streams.grpc_calls import MARKER, PRINT_MARKER, dockerfile
from lib.soak.streams.recipe import RELAYED_BYTES, Recipe
from lib.soak.streams.world import StreamsWorld, archive_of, half_an_archive

from pyswarm.common.module_table import load_entry
from pyswarm.engine.routes import MODULES

RECIPES: dict[str, Recipe] = {}

_STREAMING_NAMES = frozenset({"Streamed", "Hijacked", "chunks", "large_chunks"})
_END_OF_HEAD = b"\r\n\r\n"
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_EMPTY_SETTINGS_FRAME = b"\0\0\0\4\0\0\0\0\0"


def streaming_routes() -> set[str]:
    """Return the patterns of the routes whose code can return a stream or read the request's body in chunks."""
    modules = {module for names in MODULES.values() for module in names}
    routes = [route for module in modules for route in load_entry(f".{module}:routes", "pyswarm.engine.routes").all]
    return {route.pattern for route in routes if not _STREAMING_NAMES.isdisjoint(_names_used(route.handler, set()))}


def _names_used(function: Any, visited: set[object]) -> Iterator[str]:
    """Yield the global and attribute names in a function, and in the engine's functions that it refers to."""
    if not isinstance(function, FunctionType) or function in visited or ".engine." not in function.__module__:
        return
    visited.add(function)
    codes = [function.__code__]
    for code in codes:
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    names = {name for code in codes for name in code.co_names}
    yield from names
    loaded = {step.argval for code in codes for step in dis.get_instructions(code) if step.opname == "LOAD_GLOBAL"}
    for value in map(function.__globals__.get, loaded):
        for used in (getattr(value, name, None) for name in names) if isinstance(value, ModuleType) else (value,):
            yield from _names_used(used, visited)


class HttpCall:
    """One request on a connection of its own, which the server closes after the response."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.setblocking(False)
        self._received = b""

    async def start(
        self, world: StreamsWorld, line: str, *, body: bytes = b"", headers: Mapping[str, object] | None = None
    ) -> "HttpCall":
        """`line` is the method and the path."""
        method, path = line.split()
        fields = {"Host": "docker", "Connection": "close", "Content-Length": len(body), **(headers or {})}
        head = [f"{method} /v1.44{path} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        await asyncio.get_running_loop().sock_connect(self._socket, str(world.paths.run / "docker.sock"))
        await self.write("\r\n".join(head).encode() + _END_OF_HEAD + body)
        return self

    async def write(self, data: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self._socket, data)

    async def until(self, expected: bytes) -> bytes:
        """Read until the body of a successful response contains `expected`, and return the body so far."""
        while _END_OF_HEAD not in self._received or expected not in self._received.partition(_END_OF_HEAD)[2]:
            data = await asyncio.get_running_loop().sock_recv(self._socket, 1 << 16)
            assert data, f"the response ended with {self._received[-500:]!r}"
            self._received += data
        assert self._received.split()[1] in (b"101", b"200", b"201"), self._received
        return self._received.partition(_END_OF_HEAD)[2]

    def ending(self) -> str:
        poller = select.poll()
        poller.register(self._socket, select.POLLRDHUP)
        return repr((self._received + self._socket.recv(1 << 20))[-500:]) if poller.poll(0) else ""

    async def read(self) -> int | None:
        return len(await asyncio.get_running_loop().sock_recv(self._socket, 1 << 20)) or None

    def close(self) -> None:
        self._socket.close()


def add(
    name: str,
    query: str = "",
    *,
    of: str = "",
    until: bytes = b"",
    remaining_bytes: int = RELAYED_BYTES,
    **request: Any,
) -> None:
    """Add a request that is midway once its response contains `until`. It is about the task, unless `of` is given."""

    async def start(world: StreamsWorld) -> HttpCall:
        call = await HttpCall().start(world, _line(name, of or world.task_id, query), **request)
        await call.until(until)
        return call

    RECIPES[name] = Recipe(start, remaining_bytes)


def add_upload(name: str, query: str = "") -> None:
    async def start(world: StreamsWorld) -> HttpCall:
        body = half_an_archive()
        line, headers = _line(name, world.task_id, query), {"Content-Length": 2 * len(body)}
        return await HttpCall().start(world, line, body=body, headers=headers)

    RECIPES[name] = Recipe(start, RELAYED_BYTES)


def _line(name: str, subject: str, query: str) -> str:
    return " ".join(name.split()[:2]).replace("{name}", subject) + f"?{query}"


def recipe(name: str) -> Callable[[Any], None]:
    def register(start: Callable[[StreamsWorld], Awaitable[HttpCall]]) -> None:
        RECIPES[name] = Recipe(start, RELAYED_BYTES)

    return register


_LOG_LINE, _TAR_HEADER = b"xxxxxxxx", b"ustar"
_UPGRADE = {"Connection": "Upgrade", "Upgrade": "tcp"}
_WEBSOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "c3RyZWFtcyBzdHJlYW1zIQ=="}
_H2C = {"Connection": "Upgrade", "Upgrade": "h2c"}
_JSON = {"Content-Type": "application/json"}

add("GET /containers/{name}/logs", "stdout=1", until=_LOG_LINE)
add("GET /containers/{name}/logs follow", "stdout=1&follow=1&tail=1")
add("GET /services/{name}/logs", "stdout=1", of=NAME, until=_LOG_LINE)
add("GET /tasks/{name}/logs", "stdout=1&follow=1&tail=1")
add("GET /containers/{name}/archive", f"path={LARGE_FILE}", until=_TAR_HEADER)
add("GET /containers/{name}/export", until=_TAR_HEADER)
add("GET /containers/{name}/stats", until=b"read")
add("POST /containers/{name}/wait", "condition=next-exit", of=NAME)
add("POST /containers/{name}/wait task", "condition=next-exit")
add("POST /containers/{name}/attach", "stream=1&stdin=1&stdout=1", of=NAME, headers=_UPGRADE)
add("POST /containers/{name}/attach logs", "stream=1&logs=1&stdout=1", until=_LOG_LINE, headers=_UPGRADE)
add("GET /containers/{name}/attach/ws", "stream=1&stdin=1&stdout=1", of=NAME, headers=_WEBSOCKET)
add("GET /events")
add("GET /tasks", remaining_bytes=0)
add("GET /images/get", f"names={IMAGE}", until=_TAR_HEADER)
add("GET /images/{name}/get", of=IMAGE, until=_TAR_HEADER)
add("POST /images/create", f"fromImage={SLOW_REGISTRY}/docker&tag=1", until=b"progressDetail")
add("POST /images/{name}/push", "tag=1", of=PUSHED_IMAGE.removesuffix(":1"), until=b"progressDetail")
add("POST /build", "networkmode=none&nocache=1", until=MARKER, body=archive_of("Dockerfile", dockerfile("docker")))
add_upload("POST /build upload")
add_upload("POST /images/create import", "fromSrc=-")
add_upload("POST /images/load")
add_upload("PUT /containers/{name}/archive", "path=/")

for _variant, _script, _config in (
    ("output", f"cat {LARGE_FILE}", {}),
    ("input", "cat", {"AttachStdin": True}),
    ("tty", "exec sh", {"AttachStdin": True, "Tty": True}),
):

    @recipe(f"POST /exec/{{name}}/start {_variant}")
    async def _exec(world: StreamsWorld, script: str = _script, config: Mapping[str, bool] = _config) -> HttpCall:
        body = json.dumps({"Cmd": ["sh", "-c", f"{PRINT_MARKER}; {script}"], "AttachStdout": True, **config}).encode()
        create = await HttpCall().start(world, f"POST /containers/{world.task_id}/exec", body=body, headers=_JSON)
        exec_id = json.loads(await create.until(b"}"))["Id"]
        create.close()
        call = await HttpCall().start(world, f"POST /exec/{exec_id}/start", body=body, headers=_JSON | _UPGRADE)
        await call.until(MARKER)
        return call


@recipe("POST /grpc")
async def _buildkit_control(world: StreamsWorld) -> HttpCall:
    call = await HttpCall().start(world, "POST /grpc", headers=_H2C)
    await call.until(b"")
    await call.write(_HTTP2_PREFACE + _EMPTY_SETTINGS_FRAME)
    await call.until(_EMPTY_SETTINGS_FRAME[3:])
    return call


@recipe("POST /session")
async def _buildkit_session(world: StreamsWorld) -> HttpCall:
    headers = _H2C | {"X-Docker-Expose-Session-Uuid": os.urandom(12).hex()}
    call = await HttpCall().start(world, "POST /session", headers=headers)
    await call.until(_HTTP2_PREFACE)
    await call.write(_EMPTY_SETTINGS_FRAME)
    return call


for _name in ("GET /services/{name}/logs", "POST /exec/{name}/start output"):
    RECIPES[_name] = replace(RECIPES[_name], is_costly=True)
