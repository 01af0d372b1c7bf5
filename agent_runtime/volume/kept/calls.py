"""Serve the runtime's calls about kept files."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import closing
from functools import partial
from typing import Final

from pyswarm.agent_runtime.image.archive.save import rechunked
from pyswarm.agent_runtime.image.layers.pack_files import pack
from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.copies.store import disk_errors
from pyswarm.agent_runtime.volume.kept.records import KeptSet
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.rules.storage.kept_files import alerting_sets
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSets

_CHUNK_BYTES: Final = 1 << 18


async def list_sets(store: KeptFiles, request: pb.ListKeptFilesRequest) -> KeptFileSets:
    sets = [kept.to_message() for kept in await _all(store)]
    return KeptFileSets(sets=alerting_sets(sets, now=SYSTEM_CLOCK.now()) if request.only_alerting else sets)


async def read_set(store: KeptFiles, request: pb.KeptFilesRequest) -> AsyncGenerator[pb.ArchiveChunk, None]:
    await _check_exists(store, request)
    with (
        disk_errors(f"read the saved files {request.id}", store.root),
        directory_descriptor(store.files_of(request.id)) as files,
        closing(rechunked(pack(files, "."), _CHUNK_BYTES)) as chunks,
    ):
        while chunk := await run_to_completion(partial(next, chunks, b"")):
            yield pb.ArchiveChunk(data=chunk)
    await _check_exists(store, request)  # the archive of a set that was removed meanwhile lacks files


async def remove_set(store: KeptFiles, request: pb.KeptFilesRequest) -> None:
    await _check_exists(store, request)
    with disk_errors(f"remove the saved files {request.id}", store.root):
        await run_to_completion(partial(store.remove, request.id), takes_long=True)


async def _all(store: KeptFiles) -> list[KeptSet]:
    with disk_errors("list the saved files", store.root):
        return await asyncio.to_thread(store.all)


async def _check_exists(store: KeptFiles, request: pb.KeptFilesRequest) -> None:
    sets = {(kept.id, kept.origin.stack, kept.origin.service) for kept in await _all(store)}
    if (request.id, request.stack, request.service) not in sets:
        raise NotFound(f"no such saved files: {request.id}", remedy="`pyswarm data ls` lists them.")
