"""Fetch an image from the peers that the managers named, in order, falling back to its registry if it has one.

Layers are transferred one at a time, lowest first, and each is unpacked while the next arrives. Every node therefore
requests them in the order in which its source receives them. A layer is only requested once the runtime asks for it,
because the pull of another image may be fetching it. Sources that were too slow are retried if the registry fails too.
The runtime keeps the beginning of a broken layer, and the next peer resumes after it.
"""

import asyncio
import json
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from pyswarm.common.concurrency.dedicated_task import run_in_dedicated_task
from pyswarm.common.log import get_logger
from pyswarm.common.rules.pull_totals import PullTotals
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.errors import (
    FailedPrecondition,
    NotFound,
    OutOfSequence,
    Reason,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    WrongDigest,
)
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1 import layers_pb2_grpc
from pyswarm.proto.v1.runtime_pb2 import PullProgress
from pyswarm.worker.image_peers import speed
from pyswarm.worker.image_peers.assigned_images import SourcesUnreachable
from pyswarm.worker.image_peers.pull_status import PullStatus
from pyswarm.worker.image_peers.source import PeerPortClosed, Source, TooSlow

log = get_logger(__name__)

LAYER_RESTARTS_MAX = 3
"""How often a source may restart a layer, as it does when it switches to its next source."""
REGISTRY_BACKOFF_SECONDS = 60.0
"""After a registry fails for a cluster image, it is not retried for this long: it may not have that image at all."""
CACHED_FAILURES_MAX = 1024


class Fetcher:
    """One per worker. `runtime` is a channel to the node's runtime."""

    def __init__(self, runtime: Any, certificates: Path) -> None:
        self._runtime: layers_pb2_grpc.LayerExchangeAsyncStub = layers_pb2_grpc.LayerExchangeStub(runtime)
        self._certificates = certificates
        self._bad_data: dict[tuple[str, str], str] = {}
        """Descriptions of bad data that nodes have sent, by image digest and node."""
        self._registry_failed_at: dict[str, float] = {}

    async def fetch(
        self,
        reference: str,
        assignment: Callable[[], pb.AssignedImage],
        pull: Callable[[], Awaitable[object]] | None,
        status: PullStatus,
    ) -> str:
        """Get the image onto this node, and return a description of any problems on the way. Raises SwarmError.

        `pull` is None for an image that only the cluster has.
        """
        digest, is_of_cluster = assignment().id, pull is None or assignment().is_of_cluster

        def make_request() -> pb.ImageRequest:
            return pb.ImageRequest(digest=digest, ticket=assignment().ticket)

        sources = [Source(peer, self._certificates, make_request) for peer in assignment().sources]
        is_private = assignment().is_private
        begin = pb.BeginImageRequest(
            reference=reference, is_of_cluster=is_of_cluster or is_private, is_private=is_private
        )
        retry_at = self._registry_failed_at.get(digest, -math.inf) + REGISTRY_BACKOFF_SECONDS
        registry_pull = None if is_of_cluster and asyncio.get_running_loop().time() < retry_at else pull
        attempt = _Attempt(self._runtime, begin, digest, status, has_registry=registry_pull is not None)
        bad_sources = {
            source: description for source in sources if (description := self._bad_data.get((digest, source.node_id)))
        }
        try:
            if not await attempt.run([source for source in sources if source not in bad_sources], accepts_slow=False):
                try:
                    await self._pull(digest, registry_pull)
                except SwarmError as error:
                    slow = [source for source, failure in attempt.failures.items() if isinstance(failure, TooSlow)]
                    if not slow or not await attempt.run(slow, accepts_slow=True):
                        is_nowhere = all(isinstance(failure, NotFound) for failure in attempt.failures.values())
                        if assignment().has_no_holder and is_nowhere and not bad_sources:
                            raise _lost(reference) from error
                        raise _combined_error(
                            error, attempt.failures, list(bad_sources.values()), is_of_cluster
                        ) from error
            problems = [
                _describe_failure(source, failure)
                for source, failure in attempt.failures.items()
                if not isinstance(failure, NotFound)
            ]
            return "; ".join([*bad_sources.values(), *problems])
        finally:
            for source in sources:
                await source.close()
                if source in attempt.bad_data_sources and (failure := attempt.failures.get(source)) is not None:
                    _cache_bounded(self._bad_data, (digest, source.node_id), _describe_failure(source, failure))

    async def _pull(self, digest: str, pull: Callable[[], Awaitable[object]] | None) -> None:
        if pull is None:
            raise NotFound("no registry has the image")
        try:
            await pull()
        except SwarmError as error:
            log.warning("failed to fetch an image from its registry", digest=digest, reason=error.message)
            _cache_bounded(self._registry_failed_at, digest, asyncio.get_running_loop().time())
            raise


class _NoSource(Exception):
    """None of the named sources has provided a layer."""


class _Attempt:
    """One attempt to fetch an image from peers. Errors of the local runtime are raised, as no source would help."""

    def __init__(
        self,
        runtime: "layers_pb2_grpc.LayerExchangeAsyncStub",
        request: pb.BeginImageRequest,
        digest: str,
        status: PullStatus,
        *,
        has_registry: bool,
    ) -> None:
        self._has_registry = has_registry
        self._runtime = runtime
        self._request = request
        self._digest = digest
        self._status = status
        self._totals = PullTotals(())
        self._sources: list[Source] = []
        self._accepts_slow = False
        self.failures: dict[Source, SwarmError] = {}
        self.bad_data_sources: set[Source] = set()

    async def run(self, sources: list[Source], *, accepts_slow: bool) -> bool:
        """Return whether the image is now stored locally."""
        self._sources, self._accepts_slow = sources, accepts_slow
        with suppress(NotFound):
            return await self._receive(await self._runtime.GetDocuments(pb.ImageRequest(digest=self._digest)))
        for source in list(sources):
            self._status.restart(f"waiting for node {source.name}")
            try:
                documents = await source.documents(seconds=speed.STALLED_SECONDS)
            except SwarmError as error:
                self._drop(source, error)
                continue
            try:
                return await self._receive(documents)
            except SwarmError as error:
                if not isinstance(error, NotFound) and not self._record_bad_data(source, error):
                    raise
                self._drop(source, error)
        return False

    async def _receive(self, documents: pb.ImageDocuments) -> bool:
        self._request.documents.CopyFrom(documents)
        call = self._runtime.BeginImage(self._request)
        failure: BaseException | None = None
        try:
            async for step in call:
                if step.missing:
                    self._totals = _initial_totals(documents, step.missing)
                try:
                    await run_in_dedicated_task(partial(self._fetch_layers, step.missing), name="layers")
                except* (SwarmError, _NoSource) as failures:
                    failure = failures.exceptions[0]
                if isinstance(failure, _NoSource):
                    return False
                if failure is not None:
                    raise failure
        finally:
            call.cancel()
        return True

    async def _fetch_layers(self, missing: Iterable[pb.MissingLayer]) -> None:
        async with asyncio.TaskGroup() as group:
            for layer in missing:
                is_received = asyncio.Event()
                group.create_task(self._fetch_layer(layer, is_received), name=f"layer-{layer.position}")
                await is_received.wait()

    async def _fetch_layer(self, layer: pb.MissingLayer, is_received: asyncio.Event) -> None:
        for source in list(self._sources):
            for _ in range(LAYER_RESTARTS_MAX):
                if source not in self._sources:
                    break
                failure = await self._fetch_layer_from(source, layer, is_received)
                if failure is None:
                    self._report(source, layer, "Pull complete")
                    is_received.set()
                    return
                if isinstance(failure, NotFound | FailedPrecondition):
                    self._record_failure(source, failure)  # it may have the other layers
                    break
                if failure.reason == Reason.ROOT_RETIRED:
                    await source.close()  # the connection predates a root CA rotation
                elif isinstance(failure, OutOfSequence):
                    log.info("requesting a layer again", layer=layer.diff_id, reason=_describe_failure(source, failure))
                else:
                    self._drop(source, failure)
        raise _NoSource

    async def _fetch_layer_from(
        self, source: Source, layer: pb.MissingLayer, is_received: asyncio.Event
    ) -> SwarmError | None:
        """Transfer one layer; return the source's error, or None on success."""
        while True:
            relay = _Relay(
                pb.LayerChunk(digest=self._digest, position=layer.position),
                partial(self._read_layer, source, layer),
                partial(self._record_progress, source, layer, is_received),
            )
            try:
                if await relay.run(self._runtime):
                    return None
            except SwarmError as error:
                may_retry = relay.source_error is not None or isinstance(error, OutOfSequence)
                if not may_retry and not self._record_bad_data(source, error):
                    raise
                return relay.source_error or error

    def _read_layer(
        self, source: Source, layer: pb.MissingLayer, kept: pb.ArchivePrefix
    ) -> AsyncGenerator[pb.LayerChunk]:
        async def has_full_copy_elsewhere() -> bool:
            for other in [peer for peer in self._sources if peer is not source]:
                with suppress(SwarmError):  # its error is reported when it is tried as a source
                    if layer.diff_id in (await other.documents(seconds=1.0)).whole:
                        return True
            return False

        is_last_peer = self._sources[-1:] == [source]
        return source.layer(
            layer.diff_id,
            resume_after=kept,
            is_last_peer=is_last_peer,
            accepts_slow=self._accepts_slow or (is_last_peer and not self._has_registry),
            has_full_copy_elsewhere=has_full_copy_elsewhere,
        )

    def _record_progress(
        self, source: Source, layer: pb.MissingLayer, is_received: asyncio.Event, received: int, is_unpacking: bool
    ) -> None:
        self._report(source, layer, "Extracting" if is_unpacking else "Downloading", received)
        if is_unpacking:
            is_received.set()

    def _report(self, source: Source, layer: pb.MissingLayer, status: str, received: int = 0) -> None:
        progress = PullProgress(status=status, layer=str(layer.position), current_bytes=received)
        self._status.update(self._totals.with_totals(layer.position, progress), peer=source.name)

    def _record_bad_data(self, source: Source, error: SwarmError) -> bool:
        if isinstance(error, WrongDigest):
            self.bad_data_sources.add(source)
        return isinstance(error, WrongDigest)

    def _record_failure(self, source: Source, error: SwarmError) -> None:
        self.failures[source] = error
        log.warning(
            "failed to fetch an image from a node",
            image=self._request.reference,
            reason=_describe_failure(source, error),
            progress_bytes=self._status.current_bytes,
        )

    def _drop(self, source: Source, error: SwarmError) -> None:
        self._record_failure(source, error)
        self._sources = [other for other in self._sources if other is not source]


class _Relay:
    """One call that passes a layer from a source to the runtime.

    `on_progress` is called with the bytes received so far (possibly by another pull) and whether the layer is complete.
    """

    def __init__(
        self,
        header: pb.LayerChunk,
        read_layer: Callable[[pb.ArchivePrefix], AsyncGenerator[pb.LayerChunk]],
        on_progress: Callable[[int, bool], None],
    ) -> None:
        self._header = header
        self._read_layer = read_layer
        self._on_progress = on_progress
        self._ended = asyncio.Event()
        self._kept = pb.ArchivePrefix()
        self.source_error: SwarmError | None = None

    async def run(self, runtime: "layers_pb2_grpc.LayerExchangeAsyncStub") -> bool:
        """Return whether the layer is stored; False if another pull has taken over. Raises the runtime's errors."""
        may_send, is_stored = asyncio.Event(), False
        call = runtime.ReceiveLayer(self._chunks(may_send))
        try:
            async for step in call:
                is_stored = step.is_stored
                if step.is_wanted:
                    self._kept = step.kept
                    may_send.set()
                elif not is_stored:
                    self._on_progress(step.received_bytes, step.is_unpacking)
        finally:
            # gRPC reads the chunks in a task of its own, which outlives a call that the runtime has ended.
            self._ended.set()
            may_send.set()
            call.cancel()
        return is_stored

    async def _chunks(self, may_send: asyncio.Event) -> AsyncIterator[pb.LayerChunk]:
        yield self._header
        await may_send.wait()
        if self._ended.is_set():
            return
        received = 0
        self._on_progress(self._kept.size_bytes, False)
        try:
            async with aclosing(self._read_layer(self._kept)) as stream:
                async for chunk in stream:
                    if self._ended.is_set():
                        return
                    if self._kept.size_bytes and not received:
                        self._log_resumption(chunk)
                    received += chunk.resumes_after.size_bytes + len(chunk.data)
                    self._on_progress(received or self._kept.size_bytes, chunk.is_last)
                    yield chunk
        except SwarmError as error:
            self.source_error = error  # the runtime sees the layer end early

    def _log_resumption(self, chunk: pb.LayerChunk) -> None:
        layer_log = log.bind(digest=self._header.digest, layer=self._header.position, kept_bytes=self._kept.size_bytes)
        if chunk.HasField("resumes_after"):
            layer_log.info("resuming a layer")
        elif chunk.data:
            layer_log.info("restarting a layer: the peer has it in another compression")


def _initial_totals(documents: pb.ImageDocuments, missing: Iterable[pb.MissingLayer]) -> PullTotals:
    """Return the totals before a transfer. The runtime has checked the manifest by then; sizes are optional in it."""
    sizes = [layer.get("size") for layer in json.loads(documents.manifest)["layers"]]
    totals = PullTotals([size if isinstance(size, int) else 0 for size in sizes])
    for position in set(range(len(sizes))) - {layer.position for layer in missing}:
        totals.mark_received(position)
    return totals


def _describe_failure(source: Source, error: SwarmError) -> str:
    if isinstance(error, PeerPortClosed):
        return error.message
    code = f"{error.code}: " if isinstance(error, WrongDigest) else ""
    return f"{source.name}: {code}{error.message}"


def _lost(reference: str) -> Unavailable:
    """The task keeps waiting, because a build or push can bring the image back. Its status shows only the message."""
    return Unavailable(
        f"image {without_digest(reference)} is lost: no node and no backup has it; build it again with `pyswarm up`, "
        "or load it and run `pyswarm image push --cluster`. If the previous image is saved, "
        "`pyswarm service rollback` runs that",
        remedy="Volumes are not affected.",
    )


def _combined_error(
    error: SwarmError, failures: dict[Source, SwarmError], bad_data: list[str], is_of_cluster: bool
) -> SwarmError:
    """Return the registry's error combined with the peers'. For a cluster image, the caller keeps waiting instead."""
    description = "; ".join([*bad_data, *(_describe_failure(source, failure) for source, failure in failures.items())])
    if is_of_cluster and not isinstance(error, ResourceExhausted):
        all_ports_closed = bool(failures) and all(isinstance(failure, PeerPortClosed) for failure in failures.values())
        return (SourcesUnreachable if all_ports_closed else Unavailable)(
            f"failed to fetch the cluster image from any node: {description or 'all nodes that hold it are down'}",
            remedy="`pyswarm image ls --cluster` shows the nodes that hold it.",
        )
    error.message += f" (fetching from other nodes also failed: {description})" if description else ""
    return error


def _cache_bounded(cache: dict[Any, Any], key: object, value: object) -> None:
    if len(cache) >= CACHED_FAILURES_MAX:
        del cache[next(iter(cache))]
    cache[key] = value
