"""Solve one build for a client: fetch its Dockerfile, build in the runtime, and export the outputs."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from typing import IO

from pyswarm.engine.buildkit.answering import Answering, Archive, Offered
from pyswarm.engine.buildkit.receiving import Directory
from pyswarm.engine.buildkit.session import Session
from pyswarm.engine.buildkit.telling import Steps, failure_of
from pyswarm.engine.buildkit.wishes import Source, Wishes, wishes_of
from pyswarm.engine.heap import roomy_heap
from pyswarm.engine.node import Node
from pyswarm.proto.clock import SYSTEM_CLOCK
from pyswarm.proto.codec.dockerfile.patterns import ignore_patterns
from pyswarm.proto.errors import MAKE_ROOM, NotFound, ResourceExhausted, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as kit
from pyswarm.proto.v1 import runtime_pb2

_News = pb.BuildNews


class Failed(Exception):
    def __init__(self, failure: kit.Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


class Solving:
    """`publish` may block while the client is slow. `archive` provides the context if the session does not."""

    def __init__(
        self,
        node: Node,
        order: kit.Order,
        tell: Callable[[kit.Progress], Awaitable[None]],
        archive: Archive | None = None,
    ) -> None:
        self._node = node
        self._order = order
        self._tell = tell
        self._archive = archive
        self._steps = Steps(order.build)
        self._numbers = count(0, -1)
        self._request = pb.BuildRequest()
        self._exported: IO[bytes] | None = None

    async def run(self, wish: kit.Wish) -> pb.BuildResult:
        """Raises Failed."""
        try:
            session = await self._node.buildkit.sessions.find(self._order.session)
            wishes = wishes_of(self._order, wish, session.key)
            self._request = wishes.request
            with roomy_heap(), ExitStack() as kept:
                if wishes.request.exports_files:
                    # Clients request files in any order. The file has no name, so it is never left behind.
                    self._exported = kept.enter_context(tempfile.TemporaryFile(dir=self._node.paths.root, buffering=0))
                offered = await self._prepare(wishes, session)
                result = await Answering(self._node, offered).build(wishes.request, self._hear)
                for number, kind in wishes.exports.items():
                    await self._export(session, number, kind, result)
            return result
        except (SwarmError, OSError) as error:
            await self._tell(self._steps.given_up(SYSTEM_CLOCK.now()))
            cause = (
                error
                if isinstance(error, SwarmError)
                else ResourceExhausted(f"the output cannot be kept: {error}", remedy=MAKE_ROOM)
            )
            raise Failed(failure_of(cause, self._request.dockerfile, self._request.dockerfile_text)) from error

    async def _prepare(self, wishes: Wishes, session: Session) -> Offered:
        directories = {name: await self._directory(source) for name, source in wishes.directories.items()}
        async with self._step(f"[internal] load build definition from {wishes.request.dockerfile}") as step:
            for warning in wishes.warnings:
                await self._tell(self._steps.warned(warning))
            if self._order.policy_session or (wishes.request.context.address and self._archive is None):
                note = "not applying a policy for sources, should there be one"
                await self._hear(
                    pb.BuildOutput(news=_News(step=step, kind=_News.STATUS, at=SYSTEM_CLOCK.now(), text=note))
                )
            beside_it = await self._read_dockerfile(wishes.dockerfile) if wishes.dockerfile else None
            texts = await _ignore_files({k: each for k, each in directories.items() if k or beside_it is None})
        ignored = {name: ignore_patterns(os.fsdecode(texts.get(name, beside_it or b""))) for name in directories}
        return Offered(session, directories, ignored, self._archive or (lambda: session.upload(wishes.upload)))

    async def _directory(self, source: Source) -> Directory:
        return Directory(await self._node.buildkit.sessions.find(source.session), source.name)

    async def _read_dockerfile(self, source: Source) -> bytes | None:
        """Store the Dockerfile in the request. Return its `<name>.dockerignore`, if there is one."""
        name = self._request.dockerfile
        names = (name, "dockerfile") if name == "Dockerfile" else (name,)
        found = await (await self._directory(source)).read(*names, f"{name}.dockerignore")
        for each in names:
            if each in found:
                self._request.dockerfile_text = found[each]
                return found.get(f"{name}.dockerignore")
        raise NotFound(
            f"failed to read dockerfile: open {name}: no such file or directory", remedy="Name it with --file."
        )

    async def _export(self, session: Session, number: int, kind: str, result: pb.BuildResult) -> None:
        from pyswarm.engine.buildkit import sending

        async with self._step("sending files" if kind == "local" else "sending tarball"):
            if kind == "docker":
                wanted = runtime_pb2.SaveImagesRequest(references=result.names or [result.image_id])
                call = self._node.runtime.SaveImages(wanted)
                try:
                    await sending.send_archive(session, number, (piece.data async for piece in call))
                finally:
                    call.cancel()
                return
            assert self._exported is not None, "the request has asked for the files"
            if kind == "tar":
                await sending.send_archive(session, number, sending.pieces_of(self._exported))
            else:
                await sending.send_files(session, number, self._exported)

    async def _hear(self, output: pb.BuildOutput) -> None:
        if output.HasField("warning"):
            await self._tell(self._steps.warned(output.warning))
        elif output.HasField("exported") and self._exported is not None:
            await asyncio.to_thread(_write, self._exported, output.exported)
        elif (progress := self._steps.told(output.news)) is not None:
            await self._tell(progress)

    @asynccontextmanager
    async def _step(self, name: str) -> AsyncIterator[int]:
        number = next(self._numbers)

        async def tell(kind: "_News.Kind.ValueType", text: str = "") -> None:
            news = _News(step=number, kind=kind, at=SYSTEM_CLOCK.now(), name=name, text=text)
            await self._hear(pb.BuildOutput(news=news))

        await tell(_News.BEGUN)
        try:
            yield number
        except SwarmError as error:
            await tell(_News.FAILED, error.message)
            raise
        await tell(_News.DONE)


def _write(file: IO[bytes], data: bytes) -> None:
    while data:
        data = data[file.write(data) :]


async def _ignore_files(directories: Mapping[str, Directory]) -> dict[str, bytes]:
    return {name: (await each.read(".dockerignore")).get(".dockerignore", b"") for name, each in directories.items()}
