"""A stream whose reader leaves early is released on both sides at once, without help from the garbage collector."""

import asyncio
import ctypes
import gc
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

pytestmark = pytest.mark.long

CHUNK = bytes(256 * 1024)


class Runtime(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self) -> None:
        self.left = asyncio.Event()
        self.tasks: list[asyncio.Task[Any] | None] = []

    async def ReadFiles(self, request: pb.FileRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        self.tasks.append(asyncio.current_task())
        try:
            yield pb.ArchiveChunk(data=CHUNK)
            if request.path == "idle":
                await asyncio.Event().wait()
            while True:
                yield pb.ArchiveChunk(data=CHUNK)
        finally:
            await asyncio.to_thread(os.getpid)  # a cleanup that must not be cancelled in turn
            self.tasks.append(asyncio.current_task())
            self.left.set()

    async def SaveImages(self, request: pb.SaveImagesRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        for number in range(20):
            yield pb.ArchiveChunk(data=bytes([number]))
        self.left.set()
        if request.references:
            raise NotFound("no such image")

    async def ExecContainer(self, requests: Any, context: Any) -> AsyncIterator[pb.ExecOutput]:
        await anext(aiter(requests))
        yield pb.ExecOutput(pid=1)

    async def AttachContainer(self, requests: Any, context: Any) -> AsyncIterator[pb.ExecOutput]:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.005):
                await anext(aiter(requests))
        yield pb.ExecOutput(pid=1)
        await asyncio.Event().wait()

    async def WriteFiles(self, requests: Any, context: Any) -> pb.WriteFilesResponse:
        await anext(aiter(requests))
        return pb.WriteFilesResponse()


@pytest.fixture(autouse=True)
def no_garbage_collection() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def runtime() -> Runtime:
    return Runtime()


@pytest.fixture
async def stub(runtime: Runtime, tmp_path: Path) -> AsyncIterator[Any]:
    path = tmp_path / "runtime.sock"
    server = await serve_unix(path, [lambda s: runtime_pb2_grpc.add_RuntimeServicer_to_server(runtime, s)])
    async with open_unix_channel(path) as channel:
        yield runtime_pb2_grpc.RuntimeStub(channel)
    await server.stop(None)


async def leave_by_break(stub: Any, request: pb.FileRequest) -> None:
    async for _ in stub.ReadFiles(request):
        break


async def leave_by_error(stub: Any, request: pb.FileRequest) -> BaseException:
    try:
        async for _ in stub.ReadFiles(request):
            raise BrokenPipeError
    except BrokenPipeError as error:
        return error
    raise AssertionError("the stream is endless")


async def leave_by_closing_a_generator(stub: Any, request: pb.FileRequest) -> None:
    async def chunks() -> Any:
        async for chunk in stub.ReadFiles(request):
            yield chunk.data

    async with aclosing(chunks()) as reader:
        await anext(reader)


async def leave_after_one_read(stub: Any, request: pb.FileRequest) -> None:
    await stub.ReadFiles(request).read()


@pytest.mark.parametrize("path", ["busy", "idle"])
@pytest.mark.parametrize("leave", [leave_by_break, leave_by_error, leave_by_closing_a_generator, leave_after_one_read])
async def test_the_servicer_ends_when_its_reader_leaves(stub: Any, runtime: Runtime, leave: Any, path: str):
    kept_error = await leave(stub, pb.FileRequest(path=path))
    await asyncio.wait_for(runtime.left.wait(), 2)
    assert kept_error is None or kept_error.__traceback__ is not None


async def test_a_servicer_that_was_sending_cleans_up_in_its_own_task_and_logs_nothing(
    stub: Any, runtime: Runtime, caplog: pytest.LogCaptureFixture
):
    for _ in range(10):
        runtime.left.clear()
        await leave_by_break(stub, pb.FileRequest())
        await asyncio.wait_for(runtime.left.wait(), 2)
        assert runtime.tasks[-1] is runtime.tasks[-2]
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


def core_calls() -> int:
    return sum(type(each).__name__ == "_AioCall" for each in gc.get_objects())


async def test_a_cancelled_call_frees_its_buffers_although_it_is_still_referenced(stub: Any, runtime: Runtime):
    before = core_calls()
    call = stub.ReadFiles(pb.FileRequest())
    await call.read()
    assert core_calls() == before + 1
    call.cancel()
    await runtime.left.wait()
    await stub.WriteFiles(iter([pb.WriteFilesRequest()]))
    assert core_calls() == before
    assert call.cancelled()


async def test_a_call_goes_on_after_a_loop_while_it_is_referenced(stub: Any):
    call = stub.SaveImages(pb.SaveImagesRequest())
    assert (await anext(aiter(call))).data == b"\0"
    assert len([chunk async for chunk in call]) == 19


@pytest.mark.parametrize("fails", [False, True])
async def test_a_late_reader_gets_every_message_before_the_status(stub: Any, runtime: Runtime, fails: bool):
    call = stub.SaveImages(pb.SaveImagesRequest(references=["missing"] * fails))
    await runtime.left.wait()
    await stub.WriteFiles(iter([pb.WriteFilesRequest()]))  # the status has arrived by now
    assert [(await anext(aiter(call))).data for _ in range(20)] == [bytes([number]) for number in range(20)]
    with pytest.raises(NotFound if fails else StopAsyncIteration):
        await anext(aiter(call))


@pytest.mark.parametrize("method", ["ExecContainer", "WriteFiles"])
async def test_the_requests_are_no_longer_awaited_once_the_server_has_ended_the_call(stub: Any, method: str):
    has_ended = asyncio.Event()

    async def requests() -> AsyncIterator[Any]:
        try:
            yield pb.ExecInput() if method == "ExecContainer" else pb.WriteFilesRequest()
            await asyncio.Event().wait()
        finally:
            has_ended.set()

    call = getattr(stub, method)(requests())
    if method == "ExecContainer":
        assert [output.pid async for output in call] == [1]
    else:
        await call
    await asyncio.wait_for(has_ended.wait(), 2)


class MallocInfo(ctypes.Structure):
    _fields_ = [(f"field{number}", ctypes.c_size_t) for number in range(10)]


def allocated_bytes() -> int:
    """Return `hblkhd + uordblks` of mallinfo2(3)."""
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = MallocInfo
    info = mallinfo()
    return int(info.field4 + info.field7)


async def test_a_message_that_arrives_after_its_read_was_cancelled_is_freed(stub: Any):
    async def send_too_late() -> None:
        call = stub.AttachContainer()
        await call.read()
        await call.write(pb.ExecInput(data=CHUNK))
        await stub.WriteFiles(iter([pb.WriteFilesRequest()]))  # the message has arrived by now
        call.cancel()
        await stub.WriteFiles(iter([pb.WriteFilesRequest()]))
        gc.collect(0)

    await send_too_late()
    before = allocated_bytes()
    for _ in range(20):
        await send_too_late()
    assert allocated_bytes() - before < 10 * len(CHUNK)
