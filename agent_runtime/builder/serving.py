"""Implementation of the Builder RPCs. Each build is a task of the daemon, cancelled when its client disconnects."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator
from contextlib import aclosing, contextmanager
from pathlib import Path
from typing import Any

import grpc

from pyswarm.agent_runtime.builder.build import Builder
from pyswarm.agent_runtime.builder.cache import Cache
from pyswarm.agent_runtime.builder.conversation import Conversation
from pyswarm.agent_runtime.builder.folders import Folders
from pyswarm.agent_runtime.builder.taking import Taking
from pyswarm.agent_runtime.container.adjust import Adjustments
from pyswarm.agent_runtime.image.content import disk_error
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.parts import Parts
from pyswarm.proto.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import InvalidArgument, SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.v1 import build_pb2 as pb

log = get_logger(__name__)

_GOODBYE_SECONDS = 10.0


class Serving:
    def __init__(self, directory: Path, parts: Parts, adjustments: Adjustments, tasks: asyncio.TaskGroup) -> None:
        store = parts.images
        assert isinstance(store, ImageStore), "images are made in the real store alone"
        self._directory = directory
        with _of_the_disk("the builder's directory", self._directory):
            folders = Folders(directory, SYSTEM_CLOCK)
        self.cache = Cache(store.making, folders, SYSTEM_CLOCK)
        self._builder = Builder(store, parts, folders)
        self._taking = Taking(store, parts, adjustments, folders, SYSTEM_CLOCK)
        self._tasks = tasks
        self._under_way: set[asyncio.Task[None]] = set()

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._tasks.create_task(work)
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)
        return task

    async def close(self) -> None:
        """Wait for running builds. Their clients have disconnected by now, so they are only cleaning up."""
        if self._under_way:
            await asyncio.wait(self._under_way, timeout=_GOODBYE_SECONDS)
        for task in self._under_way:
            task.cancel()  # the next daemon cleans up what it leaves

    async def build(self, inputs: AsyncIterator[pb.BuildInput]) -> AsyncGenerator[pb.BuildOutput]:
        first = await anext(inputs, pb.BuildInput())
        if not first.HasField("request"):
            raise InvalidArgument("a build begins with its request", remedy="This is a fault of the calling program.")
        talk = Conversation(SYSTEM_CLOCK)
        working = self._begin(self._work(first.request, talk)), self._begin(_listen(inputs, talk))
        try:
            while True:
                output = await talk.outputs.get()
                if isinstance(output, Exception):
                    raise output
                yield output
                if output.HasField("result"):
                    return
        finally:
            talk.is_over = True
            for task in working:
                task.cancel()

    async def _work(self, request: pb.BuildRequest, talk: Conversation) -> None:
        outcome: pb.BuildOutput | Exception
        try:
            with _of_the_disk("the files of a build", self._directory):
                outcome = pb.BuildOutput(result=await self._builder.build(request, talk))
        except Exception as error:  # noqa: BLE001 - handed to the caller
            outcome = error
        if not talk.is_over:
            self._begin(self._collect())
            await talk.outputs.put(outcome)

    async def _collect(self) -> None:
        try:
            await self.cache.collect()
        except (SwarmError, OSError) as error:
            log.error("build cache garbage collection failed", error=error)

    async def changes(self, container_id: str) -> pb.FileChanges:
        with _of_the_disk("the list of changes", self._directory):
            return await self._taking.changes(container_id)

    async def export(self, container_id: str) -> AsyncGenerator[bytes]:
        with _of_the_disk("the archive", self._directory):
            async with aclosing(self._taking.export(container_id)) as pieces:
                async for piece in pieces:
                    yield piece

    async def commit(self, request: pb.CommitContainerRequest) -> pb.BuildResult:
        with _of_the_disk("the image", self._directory):
            return await self._taking.commit(request)

    async def import_(self, inputs: AsyncIterator[pb.ImportImageInput]) -> pb.BuildResult:
        first = await anext(inputs, pb.ImportImageInput())
        with _of_the_disk("the image", self._directory):
            return await self._taking.import_(first, (each.data async for each in inputs))


async def _listen(inputs: AsyncIterator[pb.BuildInput], talk: Conversation) -> None:
    try:
        async for message in inputs:
            await talk.hear(message.answer)
    except (SwarmError, grpc.RpcError, OSError) as error:
        log.info("the build client's input stream ended early", error=error)


@contextmanager
def _of_the_disk(what: str, folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise disk_error(error, what, folder) from error
