"""API clients for consensus.py, and the baseline: a bare grpc.aio echo server with mutual TLS.

Each side runs in its own process. The echo server answers the same messages without doing any work, so the difference
in rate is the cost of a durable write on three managers beyond gRPC itself.

    python consensus_api.py serve PORT CERTIFICATES
    python consensus_api.py floors HOST CERTIFICATES
    python consensus_api.py call | write ADDRESS CERTIFICATES OUTSTANDING SECONDS
    python consensus_api.py call | write ADDRESS,OTHER CERTIFICATES OUTSTANDING SECONDS PAIRS
"""

import asyncio
import json
import secrets
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pyswarm.manager  # noqa: F401 - configures gRPC as in a daemon

# isort: split
import grpc.aio

from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.server import OPTIONS, AuthInterceptor, ListenerKind, build_server
from pyswarm.common.rpc.tls import channel_credentials, server_credentials
from pyswarm.manager.main import run
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, types_pb2

VALUE_BYTES = 256

SETTLE_SECONDS = 0.05


class Echo(control_pb2_grpc.ControlServicer):
    async def CreateConfig(self, request: pb.CreateConfigRequest, context: Any) -> types_pb2.Config:
        return types_pb2.Config(id="0" * 25, version=1, spec=request.spec)


async def serve(port: str, certificates: str) -> None:
    server = grpc.aio.server(options=OPTIONS)
    control_pb2_grpc.add_ControlServicer_to_server(Echo(), server)
    server.add_secure_port(f"127.0.0.1:{port}", server_credentials(Path(certificates)))
    await server.start()
    print(json.dumps({"ready": True}), flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await server.stop(None)


async def serve_floors(host: str, certificates: str) -> None:
    """Serve the floors of consensus_writes.py, and print their addresses.

    `empty` is a daemon's server, which authorizes and decodes each call. `bare` is grpc.aio with mutual TLS alone.
    """
    result = pb.WriteResponse(results=[pb.WriteResult(id="0" * 25, version=1)]).SerializeToString()

    async def answer(_request: bytes, _context: Any) -> bytes:
        return b""

    async def answer_each(requests: AsyncIterator[bytes], _context: Any) -> AsyncIterator[bytes]:
        async for _ in requests:
            yield result

    handlers: dict[str, Any] = {
        "CreateConfig": grpc.unary_unary_rpc_method_handler(answer),
        "Write": grpc.stream_stream_rpc_method_handler(answer_each),
    }
    add_echo = partial(control_pb2_grpc.add_ControlServicer_to_server, Echo())
    servers = {
        "empty": build_server(AuthInterceptor(ListenerKind.MUTUAL), [add_echo]),
        "bare": grpc.aio.server(
            handlers=[grpc.method_handlers_generic_handler("pyswarm.v1.Control", handlers)], options=OPTIONS
        ),
    }
    addresses = {}
    for name, server in servers.items():
        addresses[name] = f"{host}:{server.add_secure_port(f'{host}:0', server_credentials(Path(certificates)))}"
        await server.start()
    print(json.dumps(addresses), flush=True)
    await asyncio.to_thread(sys.stdin.read)
    for server in servers.values():
        await server.stop(None)


def new_config() -> pb.CreateConfigRequest:
    """Return a request with a unique name and 256 bytes of data."""
    return pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(name=secrets.token_hex(8), data=bytes(VALUE_BYTES)))


async def call(stub: Any, outstanding: int, seconds: float) -> dict[str, float]:
    """Make unary calls, `outstanding` at a time."""
    took: list[float] = []

    async def one() -> int:
        await stub.CreateConfig(new_config(), timeout=20)
        return 1

    rate = await _repeat(one, took, outstanding, seconds)
    return _figures(rate, took)


async def write(stub: Any, outstanding: int, seconds: float) -> dict[str, float]:
    """Write on one stream, sending as many new writes as were just answered."""
    took: list[float] = []
    stream = stub.Write()

    async def one() -> int:
        writes = [pb.ClusterWrite(create_config=new_config()) for _ in range(outstanding)]
        await stream.write(pb.WriteRequest(writes=writes))
        answer = await stream.read()
        assert len(answer.results) == outstanding
        assert not any(result.HasField("error") for result in answer.results)
        return outstanding

    rate = await _repeat(one, took, 1, seconds)
    await stream.done_writing()
    return _figures(rate, took)


async def _repeat(one: Callable[[], Awaitable[int]], took: list[float], at_once: int, seconds: float) -> float:
    began = time.perf_counter()
    done = 0

    async def again() -> None:
        nonlocal done
        while (at := time.perf_counter()) < began + seconds:
            made = await one()
            done += made
            took.append(time.perf_counter() - at)

    async with asyncio.TaskGroup() as group:
        for _ in range(at_once):
            group.create_task(again())
    return done / (time.perf_counter() - began)


def _figures(rate: float, took: list[float]) -> dict[str, float]:
    took.sort()
    return {"rate": rate, "p50_ms": took[len(took) // 2] * 1000, "p99_ms": took[len(took) * 99 // 100] * 1000}


async def alternate(
    measure: Callable[[Any], Awaitable[dict[str, float]]], stubs: list[Any], pairs: int
) -> list[list[dict[str, float]]]:
    """Measure two servers in turn, each going first in every other pair. The first pair only warms up."""
    results = []
    for pair in range(pairs + 1):
        figures: list[dict[str, float]] = [{}, {}]
        for side in (pair % 2, 1 - pair % 2):
            figures[side] = await measure(stubs[side])
            await asyncio.sleep(SETTLE_SECONDS)
        results.append(figures)
    return results[1:]


async def main(what: str, address: str, certificates: str, *rest: str) -> None:
    if what == "serve":
        await serve(address, certificates)
        return
    outstanding, seconds = int(rest[0]), float(rest[1])
    measure = partial(call if what == "call" else write, outstanding=outstanding, seconds=seconds)
    async with AsyncExitStack() as stack:
        stubs = []
        for each in address.split(","):
            channel = await stack.enter_async_context(open_channel(each, channel_credentials(Path(certificates))))
            await asyncio.wait_for(channel.channel_ready(), 10)
            stubs.append(control_pb2_grpc.ControlStub(channel))
        print(json.dumps(await (measure(stubs[0]) if len(stubs) == 1 else alternate(measure, stubs, int(rest[2])))))


if __name__ == "__main__":
    if sys.argv[1] == "floors":
        run(serve_floors(*sys.argv[2:]))
    else:
        asyncio.run(main(*sys.argv[1:]))
