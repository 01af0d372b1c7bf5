"""A lazy service creates its servicer at the first authorized call, and serves every kind of call."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.lazy_service import lazy_service
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import Internal, PermissionDenied
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import build_pb2_grpc, logs_pb2, logs_pb2_grpc, needs_pb2, runtime_pb2


class Builder:
    async def ListBuildCache(self, _request: Any, _context: Any) -> pb.BuildCache:
        return pb.BuildCache()

    async def ExportContainer(self, request: Any, _context: Any) -> AsyncIterator[runtime_pb2.ArchiveChunk]:
        for letter in request.id:
            yield runtime_pb2.ArchiveChunk(data=letter.encode())

    async def ImportImage(self, requests: Any, _context: Any) -> pb.BuildResult:
        assert [type(request) async for request in requests] == [pb.ImportImageInput] * 2
        return pb.BuildResult()

    async def BuildImage(self, requests: Any, _context: Any) -> AsyncIterator[pb.BuildOutput]:
        async for _ in requests:
            yield pb.BuildOutput()


@asynccontextmanager
async def channel_to(directory: Path, create_servicer: Callable[[], object]) -> AsyncIterator[Any]:
    services = [lazy_service(pb, "Builder", create_servicer), lazy_service(logs_pb2, "LogBroker", create_servicer)]
    server = await serve_unix(directory / "s", services)
    try:
        async with open_unix_channel(directory / "s") as channel:
            yield channel
    finally:
        await server.stop(None)


async def test_one_servicer_is_created_at_the_first_authorized_call_and_serves_all_kinds_of_call(tmp_path: Path):
    servicers: list[Builder] = []

    def create_servicer() -> Builder:
        servicers.append(Builder())
        return servicers[-1]

    async with channel_to(tmp_path, create_servicer) as channel:
        with pytest.raises(PermissionDenied, match="the local administrator may not make this request"):
            await logs_pb2_grpc.LogBrokerStub(channel).AnswerPaths(needs_pb2.PathQueryResult())
        assert servicers == []

        stub: Any = build_pb2_grpc.BuilderStub(channel)
        assert await stub.ListBuildCache(pb.ListBuildCacheRequest()) == pb.BuildCache()
        assert [chunk.data async for chunk in stub.ExportContainer(runtime_pb2.ContainerId(id="ab"))] == [b"a", b"b"]
        assert await stub.ImportImage(iter([pb.ImportImageInput()] * 2)) == pb.BuildResult()
        assert [output async for output in stub.BuildImage(iter([pb.BuildInput()] * 3))] == [pb.BuildOutput()] * 3
        assert len(servicers) == 1


async def test_the_next_call_tries_again_if_the_servicer_cannot_be_loaded(tmp_path: Path):
    errors = [OSError("too many open files")]

    def create_servicer() -> Builder:
        if errors:
            raise errors.pop()
        return Builder()

    async with channel_to(tmp_path, create_servicer) as channel:
        stub: Any = build_pb2_grpc.BuilderStub(channel)
        with pytest.raises(Internal, match="too many open files"):
            await stub.ListBuildCache(pb.ListBuildCacheRequest())
        assert await stub.ListBuildCache(pb.ListBuildCacheRequest()) == pb.BuildCache()
