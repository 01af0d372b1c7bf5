"""Build cache: listing, pruning and garbage collection. `plan/eviction.py` decides what is removed."""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import starmap

from msgspec.structs import replace

from pyswarm.agent_runtime.builder.directories import ID_LENGTH, BuildDirectories
from pyswarm.agent_runtime.builder.plan.pruning import STEP, Record, select_for_gc, select_for_prune
from pyswarm.agent_runtime.image.manifest import chain_ids
from pyswarm.agent_runtime.image.writer import ImageWriter
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.clock import Clock
from pyswarm.proto.v1 import build_pb2 as pb

_GC_INTERVAL_SECONDS = 600.0
"""Minimum interval between two garbage collections."""


class BuildCache:
    def __init__(self, writer: ImageWriter, directories: BuildDirectories, clock: Clock) -> None:
        self._writer = writer
        self._directories = directories
        self._clock = clock
        self._removal_lock = asyncio.Lock()
        self._collected_at: float | None = None

    async def list_records(self) -> pb.BuildCache:
        return _to_message((await self._records())[0])

    async def prune(self, request: pb.PruneBuildCacheRequest) -> pb.BuildCache:
        now = self._clock.now()

        def is_prunable(record: Record) -> bool:
            return (
                (request.all or not record.is_shared)
                and (not request.unused_seconds or now - record.used_at >= request.unused_seconds)
                and (not request.ids or record.id.startswith(tuple(request.ids)))
                and (not request.kinds or record.kind in request.kinds)
            )

        return _to_message(
            await self._remove(lambda records: select_for_prune(records, is_prunable, request.keep_bytes))
        )

    async def collect(self) -> None:
        """Remove what exceeds the cache's limits, unless a collection ran recently."""
        if self._collected_at is None or self._clock.monotonic() - self._collected_at >= _GC_INTERVAL_SECONDS:
            self._collected_at = self._clock.monotonic()
            disk = os.statvfs(self._directories.scratches)
            total, free = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
            await self._remove(partial(select_for_gc, now=self._clock.now(), disk_bytes=total, free_bytes=free))

    async def _remove(self, choose: Callable[[Sequence[Record]], list[Record]]) -> list[Record]:
        async with self._removal_lock, AsyncExitStack() as cleanup:
            records, keys = await self._records()
            to_remove = choose(records)
            if directories := [record.id for record in to_remove if record.kind != STEP]:
                scratch = await cleanup.enter_async_context(self._directories.scratch())
                for name in directories:
                    self._directories.discard(name, scratch)
            for key in keys.get("", ()):
                self._writer.holds.remove(key)
            for record in to_remove:
                for key in keys.get(record.id, ()):
                    self._writer.holds.remove(key)
            # This also collects the layers of interrupted builds and of steps that were run again.
            await self._writer.collect()
        return to_remove

    async def _records(self) -> tuple[list[Record], dict[str, list[str]]]:
        """Return all records, and the steps' cache keys by record id. Unusable keys are listed under the empty id."""
        catalogue = self._writer.catalogue
        shared = {chain for digest in catalogue.references.digests() for chain in catalogue.info(digest).chains}
        async with self._writer.gc_paused():
            records, keys = await run_to_completion(partial(self._read, shared), takes_long=True)
        stacks = {stack for held in self._writer.holds.active.values() for stack in held}
        in_use = {_record_id(chain) for stack in stacks for chain in chain_ids(stack)} | self._directories.in_use.keys()
        return [replace(record, is_in_use=record.id in in_use) for record in records], keys

    def _read(self, shared: set[str]) -> tuple[list[Record], dict[str, list[str]]]:
        layers = self._writer.layers
        steps: dict[str, Record] = {}
        keys: dict[str, list[str]] = {}
        stacks: dict[str, list[tuple[str, str]]] = {}
        for key, step, used_at in self._writer.holds.all():
            chains = chain_ids(step.stack) if step else []
            if step is None or not chains or not all(map(layers.has, chains)):
                keys.setdefault("", []).append(key)
                continue
            name = _record_id(chains[-1])
            keys.setdefault(name, []).append(key)
            stacks[name] = list(zip(chains, step.stack, strict=True))
            if name not in steps or steps[name].used_at < used_at:
                size, parent = layers.size(chains[-1], step.stack[-1]), _record_id("".join(chains[-2:-1]))
                steps[name] = Record(
                    name, STEP, step.description, size, step.created_at, used_at, parent, is_shared=chains[-1] in shared
                )
        # Layers of a base image that has been removed are charged to the first step that retains them.
        counted = set(shared)
        for name, stack in sorted(stacks.items(), key=lambda item: len(item[1])):
            lower = [layer for layer in stack[:-1] if layer[0] not in counted and _record_id(layer[0]) not in steps]
            counted.update(chain for chain, _ in lower)
            steps[name] = replace(steps[name], size_bytes=steps[name].size_bytes + sum(starmap(layers.size, lower)))
        return [*steps.values(), *self._directories.records()], keys


def _record_id(chain: str) -> str:
    return chain.removeprefix("sha256:")[:ID_LENGTH]


def _to_message(records: Sequence[Record]) -> pb.BuildCache:
    names = ("id", "kind", "description", "size_bytes", "created_at", "used_at", "is_in_use", "is_shared")
    newest_first = sorted(records, key=lambda record: -record.used_at)
    return pb.BuildCache(records=[pb.BuildCacheRecord(**{n: getattr(r, n) for n in names}) for r in newest_first])
