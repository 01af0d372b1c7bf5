"""Solve one build for a client: fetch its Dockerfile, build in the runtime, and export the outputs."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from typing import IO

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.dockerfile.patterns import ignore_patterns
from pyswarm.engine.buildkit import filesend
from pyswarm.engine.buildkit.filesync import RemoteDirectory
from pyswarm.engine.buildkit.runtime_build import Archive, BuildInputs, RuntimeBuild
from pyswarm.engine.buildkit.session import Session
from pyswarm.engine.buildkit.solve_request import SolveOptions, Source, parse_solve_request
from pyswarm.engine.buildkit.status import Vertexes, status_of_error
from pyswarm.engine.heap import streaming_heap_thresholds
from pyswarm.engine.node import Node
from pyswarm.proto.errors import DISK_FULL_REMEDY, NotFound, ResourceExhausted, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit
from pyswarm.proto.v1 import runtime_pb2

_Update = pb.BuildProgress


class SolveFailed(Exception):
    def __init__(self, failure: buildkit.Status) -> None:
        super().__init__(failure.message)
        self.failure = failure


class Solver:
    """Runs one build. `publish` may block if the client is slow. `archive` provides a context outside the session."""

    def __init__(
        self,
        node: Node,
        solve_request: buildkit.SolveRequest,
        publish: Callable[[buildkit.StatusResponse], Awaitable[None]],
        archive: Archive | None = None,
    ) -> None:
        self._node = node
        self._solve_request = solve_request
        self._publish = publish
        self._archive = archive
        self._steps = Vertexes(solve_request.Ref)
        self._step_numbers = count(0, -1)
        self._request = pb.BuildRequest()
        self._exported: IO[bytes] | None = None

    async def run(self, frontend_request: buildkit.GatewaySolveRequest) -> pb.BuildResult:
        """Raises SolveFailed."""
        try:
            session = await self._node.buildkit.sessions.find(self._solve_request.Session)
            options = parse_solve_request(self._solve_request, frontend_request, session.key)
            self._request = options.request
            with streaming_heap_thresholds(), ExitStack() as exit_stack:
                if options.request.exports_files:
                    # Clients request files in any order. The file has no name, so it is never left behind.
                    self._exported = exit_stack.enter_context(
                        tempfile.TemporaryFile(dir=self._node.paths.root, buffering=0)
                    )
                inputs = await self._prepare(options, session)
                result = await RuntimeBuild(self._node, inputs).build(options.request, self._on_output)
                for number, kind in options.exports.items():
                    await self._export(session, number, kind, result)
            return result
        except (SwarmError, OSError) as error:
            await self._publish(self._steps.cancel_all(SYSTEM_CLOCK.now()))
            cause = (
                error
                if isinstance(error, SwarmError)
                else ResourceExhausted(f"failed to store the build output: {error}", remedy=DISK_FULL_REMEDY)
            )
            failure = status_of_error(cause, self._request.dockerfile, self._request.dockerfile_text)
            raise SolveFailed(failure) from error

    async def _prepare(self, options: SolveOptions, session: Session) -> BuildInputs:
        directories = {name: await self._directory(source) for name, source in options.directories.items()}
        async with self._step(f"[internal] load build definition from {options.request.dockerfile}") as step:
            for warning in options.warnings:
                await self._publish(self._steps.warning(warning))
            if self._solve_request.SourcePolicySession or (options.request.context.address and self._archive is None):
                note = "source policies, if any, are not applied"
                await self._on_output(
                    pb.BuildOutput(news=_Update(step=step, kind=_Update.STATUS, at=SYSTEM_CLOCK.now(), text=note))
                )
            dockerfile_ignore = await self._read_dockerfile(options.dockerfile) if options.dockerfile else None
            texts = await _ignore_files({k: d for k, d in directories.items() if k or dockerfile_ignore is None})
        ignored = {
            name: ignore_patterns(os.fsdecode(texts.get(name, dockerfile_ignore or b""))) for name in directories
        }
        return BuildInputs(session, directories, ignored, self._archive or (lambda: session.upload(options.upload)))

    async def _directory(self, source: Source) -> RemoteDirectory:
        return RemoteDirectory(await self._node.buildkit.sessions.find(source.session), source.name)

    async def _read_dockerfile(self, source: Source) -> bytes | None:
        """Store the Dockerfile in the request. Return its `<name>.dockerignore`, if there is one."""
        name = self._request.dockerfile
        names = (name, "dockerfile") if name == "Dockerfile" else (name,)
        files = await (await self._directory(source)).read(*names, f"{name}.dockerignore")
        for candidate in names:
            if candidate in files:
                self._request.dockerfile_text = files[candidate]
                return files.get(f"{name}.dockerignore")
        raise NotFound(
            f"failed to read dockerfile: open {name}: no such file or directory", remedy="Name it with --file."
        )

    async def _export(self, session: Session, number: int, kind: str, result: pb.BuildResult) -> None:
        async with self._step("sending files" if kind == "local" else "sending tarball"):
            if kind == "docker":
                save_request = runtime_pb2.SaveImagesRequest(references=result.names or [result.image_id])
                call = self._node.runtime.SaveImages(save_request)
                try:
                    await filesend.send_archive(session, number, (chunk.data async for chunk in call))
                finally:
                    call.cancel()
                return
            assert self._exported is not None, "the request sets exports_files"
            if kind == "tar":
                await filesend.send_archive(session, number, filesend.chunks_of(self._exported))
            else:
                await filesend.send_files(session, number, self._exported)

    async def _on_output(self, output: pb.BuildOutput) -> None:
        if output.HasField("warning"):
            await self._publish(self._steps.warning(output.warning))
        elif output.HasField("exported") and self._exported is not None:
            await asyncio.to_thread(_write, self._exported, output.exported)
        elif (progress := self._steps.update(output.news)) is not None:
            await self._publish(progress)

    @asynccontextmanager
    async def _step(self, name: str) -> AsyncIterator[int]:
        number = next(self._step_numbers)

        async def publish(kind: "_Update.Kind.ValueType", text: str = "") -> None:
            update = _Update(step=number, kind=kind, at=SYSTEM_CLOCK.now(), name=name, text=text)
            await self._on_output(pb.BuildOutput(news=update))

        await publish(_Update.BEGUN)
        try:
            yield number
        except SwarmError as error:
            await publish(_Update.FAILED, error.message)
            raise
        await publish(_Update.DONE)


def _write(file: IO[bytes], data: bytes) -> None:
    while data:
        data = data[file.write(data) :]


async def _ignore_files(directories: Mapping[str, RemoteDirectory]) -> dict[str, bytes]:
    return {name: (await d.read(".dockerignore")).get(".dockerignore", b"") for name, d in directories.items()}
