"""Nodes fetch images from each other over TLS, and fall back to other sources on failure."""

import asyncio
import os
import re
import shutil
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest
import zstandard
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image, make_index
from lib.images.peer_nodes import LayerNode, assigned, layer_node
from lib.pki.certificates import CertificateMaker
from lib.util.ports import free_port
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.image import transfers
from pyswarm.agent_runtime.image.layers import staged_layer
from pyswarm.agent_runtime.image.manifest import Descriptor
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.proto.errors import NotFound, OutOfSequence, PermissionDenied, ResourceExhausted, Unavailable, Unreachable
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.worker.image_peers import servicer, speed
from pyswarm.worker.image_peers.assigned_images import AssignedImages, NotPinned, SourcesUnreachable
from pyswarm.worker.image_peers.pull_status import PullStatus
from pyswarm.worker.image_peers.source import Source

pytestmark = [pytest.mark.kernel, pytest.mark.long]

BASE, TOP = layer_tar(entry("base", os.urandom(200_000))), layer_tar(entry("top", b"top"))
IMAGE = make_image(BASE, TOP)
MAKER = CertificateMaker()
Nodes = Callable[..., Awaitable[LayerNode]]


@pytest.fixture(autouse=True)
def _generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """All nodes share one event loop, which a busy machine stops for longer than a source is given."""
    for name in ("source.CONNECT_TIMEOUT_SECONDS", "source.LISTENER_STARTUP_SECONDS", "speed.WINDOW_SECONDS"):
        monkeypatch.setattr(f"pyswarm.worker.image_peers.{name}", TIMEOUT_SECONDS)


@pytest.fixture
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Nodes]:
    folder = tmp_path_factory.mktemp("n")
    async with AsyncExitStack() as stack:

        async def make(name: str, *, has_it: bool = False, settings: str = "") -> LayerNode:
            MAKER.issue(NodePaths(folder / name).certificates, name, role=Role.WORKER)
            made = await stack.enter_async_context(
                layer_node(folder / name, "127.0.0.1", free_port(), settings=settings)
            )
            if has_it:
                await made.load("own/app:1", IMAGE)
            return made

        yield make


@pytest.fixture
async def registry() -> AsyncIterator[FaultyRegistry]:
    async with faulty_registry(IMAGE) as made:
        yield made


@pytest.fixture
def stalled_layers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Registries send the first bytes of a layer, and no more."""

    async def blob(_: Registry, descriptor: Descriptor) -> AsyncIterator[bytes]:
        is_config = descriptor.digest == IMAGE.id
        yield IMAGE.blobs[descriptor.digest][: None if is_config else 50]
        if not is_config:
            await asyncio.Event().wait()

    monkeypatch.setattr(Registry, "blob", blob)


async def fetch(reader: LayerNode, registry: FaultyRegistry, *sources: LayerNode, of_cluster: bool = False) -> str:
    reference = f"{registry.reference}@{IMAGE.digest}"
    assignment = assigned(reader.name, reference, [each.as_source for each in sources], of_cluster=of_cluster)
    remark = await reader.fetch(assignment)
    assert ((await reader.store.resolve(reference)).layers[1] / "top").read_bytes() == b"top"
    return remark


def layers_sent(registry: FaultyRegistry) -> int:
    return sum(registry.seen[200, f"/v2/web/blobs/{digest_of(layer)}"] for layer in IMAGE.layers)


def source_for(reader: LayerNode, peer: pb.ImageSource, ticket_of: str = "") -> Source:
    ticket = assigned(ticket_of or reader.name, f"x@{IMAGE.digest}", ()).ticket
    return Source(peer, reader.paths.certificates, lambda: pb.ImageRequest(digest=IMAGE.digest, ticket=ticket))


async def nowhere_else() -> bool:
    return False


async def test_one_pull_serves_a_chain_of_nodes_that_begin_together(node: Nodes, registry: FaultyRegistry) -> None:
    a, b, c = await node("a"), await node("b"), await node("c")
    assert await asyncio.gather(fetch(c, registry, b), fetch(b, registry, a), fetch(a, registry)) == [""] * 3
    assert layers_sent(registry) == len(IMAGE.layers)


async def test_a_source_that_is_already_serving_is_waited_for_until_it_begins(
    node: Nodes, registry: FaultyRegistry
) -> None:
    a, b = await node("a"), await node("b")
    await a.load("other:1", make_image(layer_tar(entry("other", b""))))
    source = source_for(b, a.as_source)
    with pytest.raises(NotFound):
        await source.documents(seconds=TIMEOUT_SECONDS)
    a.part.assigned.take({IMAGE.digest: assigned("a", f"{registry.reference}@{IMAGE.digest}", ())})
    with pytest.raises(Unreachable, match="in time"):
        await source.documents(seconds=0.2)
    await source.close()


@pytest.mark.usefixtures("stalled_layers")
async def test_a_layer_is_forwarded_while_it_downloads_and_a_failure_reaches_its_reader(
    node: Nodes, registry: FaultyRegistry
) -> None:
    a, b = await node("a"), await node("b")
    pulling = asyncio.create_task(fetch(a, registry))
    source = source_for(b, a.as_source)
    chunks = source.layer(digest_of(BASE), accepts_slow=True, has_full_copy_elsewhere=nowhere_else)
    first = await anext(chunk async for chunk in chunks if chunk.data)
    assert IMAGE.layers[0].startswith(first.data)
    pulling.cancel()
    with pytest.raises(OutOfSequence):
        _ = [chunk async for chunk in chunks]
    await source.close()


async def test_a_reader_that_comes_during_the_extraction_gets_the_layer_once_it_is_stored(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_extracted, may_commit, commit = threading.Event(), threading.Event(), staged_layer.StagedLayer.commit

    def commit_later(*arguments: Any) -> None:
        is_extracted.set()
        assert may_commit.wait(TIMEOUT_SECONDS)
        commit(*arguments)

    monkeypatch.setattr(staged_layer.StagedLayer, "commit", commit_later)
    a = await node("a")
    pulling = asyncio.create_task(fetch(a, registry))
    assert await asyncio.to_thread(is_extracted.wait, TIMEOUT_SECONDS)
    chunks = a.store.exchange.read_layer(IMAGE.digest, digest_of(BASE), 0)
    first = await anext(chunks)
    may_commit.set()
    rest = [chunk async for chunk in chunks]
    await pulling

    assert (first, rest[-1]) == (pb.LayerChunk(is_waiting=True), pb.LayerChunk(is_last=True))
    assert zstandard.decompress(b"".join(chunk.data for chunk in rest), len(BASE)) == BASE


@pytest.mark.usefixtures("stalled_layers")
async def test_a_slow_registry_does_not_block_a_node_that_gets_the_layers_from_peers(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfers, "WINDOW_SECONDS", 0.1)
    a, b = await node("a", has_it=True), await node("b")
    has_begun = asyncio.Event()
    slow = asyncio.create_task(b.store.pull(registry.reference, lambda step: has_begun.set() if step.layer else None))
    await has_begun.wait()
    await fetch(b, registry, a)
    assert (await asyncio.wait_for(slow, TIMEOUT_SECONDS)).id == IMAGE.id


async def test_an_image_referenced_by_its_index_is_served_to_peers(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    index = make_index(("amd64", IMAGE), ("arm64", IMAGE))

    async def manifest(_: Registry, name: str) -> bytes:
        return IMAGE.manifest if name == IMAGE.digest else index

    monkeypatch.setattr(Registry, "manifest", manifest)
    a, b, c = await node("a"), await node("b"), await node("c")
    reference = f"{registry.reference}@{digest_of(index)}"
    for reader, sources in ((a, []), (b, [a.as_source]), (c, [b.as_source])):
        assert await reader.fetch(assigned(reader.name, reference, sources)) == ""
        await reader.load("other:1", make_image(layer_tar(entry("other", b""))))
        await reader.store.remove("other:1", force=True, in_use=lambda _: False)  # the index is no garbage
    assert (await c.store.resolve(reference)).digest == IMAGE.digest
    assert layers_sent(registry) == len(IMAGE.layers)


async def test_a_closed_peer_port_is_reported_and_the_registry_is_used(node: Nodes, registry: FaultyRegistry) -> None:
    a, b = await node("a", has_it=True, settings="images.peers = false"), await node("b")
    a.as_source.is_new = False
    assert await fetch(b, registry, a) == f"a cannot be reached on port {a.as_source.port}"


async def test_a_lost_image_is_called_lost_and_no_registry_is_asked_even_after_a_restart(
    node: Nodes, registry: FaultyRegistry
) -> None:
    a, pinned = await node("a"), f"{registry.reference}@{IMAGE.digest}"
    with pytest.raises(Unavailable, match="is lost: no node and no backup has it; build it again"):
        await a.fetch(pb.AssignedImage(id=IMAGE.digest, reference=pinned, is_of_cluster=True, has_no_holder=True))
    with pytest.raises(NotPinned):
        await a.fetch(pb.AssignedImage(id=registry.reference, reference=registry.reference, is_of_cluster=True))
    a.part.assigned = AssignedImages(a.paths.kept_images_file)
    with pytest.raises(Unavailable, match="all nodes that hold it are down"):
        await a.part.ensure_image(pinned, partial(a.store.pull, pinned, lambda _: None), PullStatus(pinned))
    assert registry.seen.total() == 0


async def test_a_cluster_image_is_waited_for_without_asking_its_registry(node: Nodes, registry: FaultyRegistry) -> None:
    a, b = await node("a"), await node("b")
    a.as_source.is_new, registry.login = False, "bWU6c2VjcmV0"
    with pytest.raises(SourcesUnreachable, match="a cannot be reached on"):
        await fetch(b, registry, a, of_cluster=True)
    assert registry.seen.total() == 0
    with pytest.raises(PermissionDenied, match="a cannot be reached on"):
        await fetch(await node("c"), registry, a)


async def test_a_cluster_image_that_was_pulled_falls_back_to_its_registry_which_is_not_asked_in_a_loop(
    node: Nodes, registry: FaultyRegistry
) -> None:
    assignment = assigned("a", f"{registry.reference}@{IMAGE.digest}", (), of_cluster=True)
    assignment.may_be_pulled = True
    assert await (await node("a")).fetch(assignment) == ""
    assert layers_sent(registry) == len(IMAGE.layers)

    refused, requests, registry.login = await node("b"), [], "bWU6c2VjcmV0"
    for _ in range(2):
        with pytest.raises(Unavailable, match="all nodes that hold it are down"):
            await refused.fetch(assignment)
        requests.append(registry.seen.total())
    assert requests[0] == requests[1]


async def test_corrupt_data_is_discarded_and_its_sender_is_not_used_again(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    bad_source, honest, reader = await node("liar", has_it=True), await node("honest", has_it=True), await node("r")
    asked = []

    async def wrong(*what: object) -> AsyncIterator[pb.LayerChunk]:
        asked.append(what)
        yield pb.LayerChunk(data=layer_tar(entry("evil", b"")), is_last=True)

    monkeypatch.setattr(bad_source.store.exchange, "read_layer", wrong)
    assert (await fetch(reader, registry, bad_source, honest)).startswith("liar: wrong-digest: ")
    assert not list(reader.paths.runtime.rglob("evil"))
    await reader.store.remove(IMAGE.id, force=True, in_use=lambda _: False)
    asked.clear()
    await fetch(reader, registry, bad_source, honest)
    assert (asked, layers_sent(registry)) == ([], 0)


async def test_a_source_that_sends_endlessly_is_abandoned(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    bad_source, reader = await node("liar", has_it=True), await node("r")

    async def endless(*_: object) -> AsyncIterator[pb.LayerChunk]:
        while True:
            yield pb.LayerChunk(data=bytes(1 << 20))

    monkeypatch.setattr(bad_source.store.exchange, "read_layer", endless)
    assert "far more than the manifest declares" in await fetch(reader, registry, bad_source)


async def test_nothing_of_a_wrong_layer_is_unpacked(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    bad_source, reader, unpacked = await node("liar", has_it=True), await node("r"), list[object]()

    async def small(*_: object) -> AsyncIterator[pb.LayerChunk]:
        yield pb.LayerChunk(data=zstandard.compress(layer_tar(entry("large", bytes(1 << 20)))), is_last=True)

    monkeypatch.setattr(bad_source.store.exchange, "read_layer", small)
    monkeypatch.setattr(staged_layer, "extract", lambda *what, **_: unpacked.append(what))
    registry.login = "bWU6c2VjcmV0"
    with pytest.raises(PermissionDenied, match="liar: wrong-digest"):
        await fetch(reader, registry, bad_source)
    assert unpacked == []


async def test_layers_without_tar_split_metadata_come_from_the_next_source(
    node: Nodes, registry: FaultyRegistry
) -> None:
    old, new, reader = await node("old", has_it=True), await node("new", has_it=True), await node("r")
    (old.paths.runtime / "recipes" / digest_of(BASE).removeprefix("sha256:")).unlink()
    assert "an earlier version" in (await old.store.exchange.offer("own/app:1")).hindrance
    assert "an earlier version" in await fetch(reader, registry, old, new)
    assert layers_sent(registry) == 0


async def test_a_layer_that_is_removed_while_it_is_read_ends_as_not_found(node: Nodes) -> None:
    a, image = await node("a"), make_image(layer_tar(*(entry(f"f{n}", bytes(1 << 20)) for n in range(3))))
    await a.load("big:1", image)
    (layer,) = (await a.store.resolve("big:1")).layers
    chunks = a.store.exchange.read_layer(image.digest, f"sha256:{layer.name}", 0)
    await anext(chunks)
    shutil.rmtree(layer)
    with pytest.raises(NotFound, match="removed during the transfer"):
        _ = [chunk async for chunk in chunks]


@pytest.mark.parametrize("has_registry", [True, False])
async def test_a_slow_source_is_abandoned_unless_there_is_no_other(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch, has_registry: bool
) -> None:
    monkeypatch.setattr(speed.SpeedMonitor, "record_chunk", lambda *_, **__: speed.Speed.SLOW)
    a, b = await node("a", has_it=True, settings="images.upload-mbit = 20"), await node("b")
    registry.login = "" if has_registry else "bWU6c2VjcmV0"
    assert await fetch(b, registry, a) == "a: the transfer is slower than 0.5 MB/s"
    assert layers_sent(registry) == (len(IMAGE.layers) if has_registry else 0)


async def test_the_only_source_of_a_cluster_image_is_kept_however_slow(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(speed.SpeedMonitor, "record_chunk", lambda *_, **__: speed.Speed.SLOW)
    assert await fetch(await node("b"), registry, await node("a", has_it=True), of_cluster=True) == ""


def break_next_transfer(source: LayerNode, monkeypatch: pytest.MonkeyPatch, data: bytes = b"") -> None:
    """The source sends the first 150 kB of its archive, or `data`, and fails."""
    read_layer = source.store.exchange.read_layer

    async def broken(*arguments: Any) -> AsyncIterator[pb.LayerChunk]:
        monkeypatch.setattr(source.store.exchange, "read_layer", read_layer)
        yield pb.LayerChunk(data=data or b"".join([chunk.data async for chunk in read_layer(*arguments)])[:150_000])
        raise Unavailable("the disk is busy")

    monkeypatch.setattr(source.store.exchange, "read_layer", broken)


@pytest.mark.parametrize("is_same_fetch", [True, False], ids=["next peer", "next attempt"])
async def test_a_broken_layer_is_resumed(
    node: Nodes,
    registry: FaultyRegistry,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    is_same_fetch: bool,
) -> None:
    caplog.set_level("INFO")
    a, b, reader = await node("a", has_it=True), await node("b", has_it=True), await node("r")
    break_next_transfer(a, monkeypatch)
    if not is_same_fetch:
        with pytest.raises(Unavailable, match="the disk is busy"):
            await fetch(reader, registry, a, of_cluster=True)
    await fetch(reader, registry, a, b, of_cluster=True)
    assert "reason='a: the disk is busy' progress_bytes=150000" in caplog.text
    assert re.search("resuming a layer .* kept_bytes=150000", caplog.text)
    assert not list(reader.paths.runtime.rglob(".new-*"))


@pytest.mark.parametrize("why", ["other bytes", "more bytes", "old peer", "expired", "registry"])
async def test_a_layer_that_cannot_be_resumed_starts_again(
    node: Nodes, registry: FaultyRegistry, monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    read_after = servicer.LayersServicer._read_after

    def read(self: servicer.LayersServicer, request: pb.ImageRequest, prefix: pb.ArchivePrefix) -> Any:
        if why == "expired":
            reader.store.exchange.downloads.partial_layers.discard(request.diff_id)
        return read_after(self, request, pb.ArchivePrefix() if why == "old peer" else prefix)

    monkeypatch.setattr(servicer.LayersServicer, "_read_after", read)
    a, b, reader = await node("a", has_it=True), await node("b", has_it=True), await node("r")
    break_next_transfer(a, monkeypatch, {"other bytes": BASE[:1000], "more bytes": BASE * 2}.get(why, b""))
    assert await fetch(reader, registry, *([a] if why == "registry" else [a, b])) == "a: the disk is busy"
    assert bool(layers_sent(registry)) == (why == "registry")
    assert not list(reader.paths.runtime.rglob(".new-*"))


async def test_the_servicer_requires_the_callers_ticket_and_must_be_the_named_node(
    node: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = await node("a", has_it=True), await node("b")
    borrowed, own = source_for(b, a.as_source, ticket_of="c"), source_for(b, a.as_source)
    mistaken = source_for(b, pb.ImageSource(node_id="c", name="c", host="127.0.0.1", port=a.as_source.port))
    with pytest.raises(PermissionDenied, match="another node"):
        await borrowed.documents(seconds=TIMEOUT_SECONDS)
    with pytest.raises(PermissionDenied, match="another node"):
        await anext(borrowed.layer(digest_of(BASE), accepts_slow=True, has_full_copy_elsewhere=nowhere_else))
    with pytest.raises(Unreachable):
        await mistaken.documents(seconds=TIMEOUT_SECONDS)
    secret = layer_tar(entry("secret", b""))
    await a.load("private:1", make_image(secret))
    with pytest.raises(NotFound, match="has no layer"):
        await anext(own.layer(digest_of(secret), accepts_slow=True, has_full_copy_elsewhere=nowhere_else))
    monkeypatch.setattr(servicer, "READERS_MAX", 0)
    with pytest.raises(ResourceExhausted, match="too many concurrent downloads"):
        await anext(own.layer(digest_of(BASE), accepts_slow=True, has_full_copy_elsewhere=nowhere_else))
    for source in (borrowed, own, mistaken):
        await source.close()


async def test_a_transfer_from_a_node_reports_its_bytes_and_its_source(node: Nodes, registry: FaultyRegistry):
    holder, reader = await node("holder", has_it=True), await node("reader")
    reference = f"{registry.reference}@{IMAGE.digest}"
    status = PullStatus(reference)
    await reader.fetch(assigned(reader.name, reference, [holder.as_source]), status)
    assert re.fullmatch(rf"pulling {registry.reference}: (2\d\d) of \1 kB from holder", str(status.reason()))
