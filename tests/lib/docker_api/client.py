"""Run the Docker API server in the test's event loop, in front of the daemons under a root, with a small HTTP client.


    async with running_engine(host.paths) as engine:
        assert (await engine.ask("GET", "/containers/json?all=1")).json == []
        done = await engine.docker("ps", "-a")

Run blocking clients (docker-py at `engine.host`) in `asyncio.to_thread`.
"""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import h11
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.engine.http.router import Router
from pyswarm.engine.node import Node
from pyswarm.engine.server import Server
from pyswarm.proto.paths import NodePaths


@dataclass(frozen=True)
class EngineResponse:
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines()]

    @property
    def message(self) -> str:
        return str(self.json["message"])


class EngineClient:
    """A client for an engine at any unix socket; `folder` holds the docker CLI's configuration."""

    def __init__(self, socket_path: Path, folder: Path) -> None:
        self.socket = socket_path
        self.host = f"unix://{socket_path}"
        self.environment = {"PATH": os.environ["PATH"], "DOCKER_HOST": self.host, "DOCKER_CONFIG": str(folder)}

    async def ask(self, method: str, target: str, body: Any = None, headers: Mapping[str, str] = {}) -> EngineResponse:
        """`body`: bytes as they are, all else as JSON."""
        async with self.asking(method, target, body, headers) as (head, chunks):
            return EngineResponse(head.status, head.headers, b"".join([chunk async for chunk in chunks]))

    @asynccontextmanager
    async def asking(
        self, method: str, target: str, body: Any = None, headers: Mapping[str, str] = {}
    ) -> AsyncIterator[tuple[EngineResponse, AsyncIterator[bytes]]]:
        """Yield the response head as soon as it arrives, and the body's chunks as they come."""
        is_json = body is not None and not isinstance(body, bytes)
        data = json.dumps(body).encode() if is_json else body or b""
        typed = {"Content-Type": "application/json"} if is_json else {}
        sent = {"Host": "docker", "Content-Length": str(len(data)), **typed, **headers}
        parser = h11.Connection(h11.CLIENT)
        reader, writer = await asyncio.open_unix_connection(str(self.socket))

        async def event() -> Any:
            while (found := parser.next_event()) is h11.NEED_DATA:
                parser.receive_data(await asyncio.wait_for(reader.read(1 << 18), TIMEOUT_SECONDS))
            return found

        async def chunks() -> AsyncIterator[bytes]:
            """One read may end in the middle of a chunk."""
            is_chunked, pending = (b"transfer-encoding", b"chunked") in head.headers, b""
            while isinstance(found := await event(), h11.Data):
                pending += found.data
                if found.chunk_end or not is_chunked:
                    yield pending
                    pending = b""

        try:
            writer.write(parser.send(h11.Request(method=method, target=target, headers=list(sent.items()))) + data)
            head = await event()
            yield EngineResponse(head.status_code, {k.decode(): v.decode() for k, v in head.headers}, b""), chunks()
        finally:
            writer.close()

    async def docker(
        self, *words: str, stdin: bytes = b"", program: str = "docker"
    ) -> subprocess.CompletedProcess[bytes]:
        """Run the stock command against this engine."""
        return await asyncio.to_thread(
            subprocess.run, [program, *words], env=self.environment, input=stdin, capture_output=True,
            timeout=TIMEOUT_SECONDS, check=False,
        )  # fmt: skip


def listening(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen(128)
    return listener


@asynccontextmanager
async def running_engine(
    paths: NodePaths, *, node: Node | None = None, router: Router | None = None
) -> AsyncIterator[EngineClient]:
    """`node`: one whose stubs the test has set to fakes, as in `node.runtime = Fake()`."""
    # Not pytest's directory: a unix socket's path has at most 107 characters.
    folder = Path(tempfile.mkdtemp(prefix="pyswarm-engine-"))
    node = node or Node(paths)
    with listening(folder / "docker.sock") as listener:
        serving = asyncio.create_task(Server(node, router).serve(listener))
        try:
            yield EngineClient(folder / "docker.sock", folder)
        finally:
            serving.cancel()
            await asyncio.wait([serving])
            await node.close()
            shutil.rmtree(folder)
