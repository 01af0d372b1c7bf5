"""Images that share a layer and are fetched together, from registries and peers, transfer and unpack it once."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import IO, Any

import pytest
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image
from lib.images.peer_nodes import LayerNode, assigned, layer_node
from lib.pki.certificates import CertificateMaker
from lib.util.ports import free_port
from lib.util.timeouts import TIMEOUT_SECONDS, eventually

from pyswarm.agent_runtime.image import transfers
from pyswarm.agent_runtime.image.layers.staged_layer import StagedLayer
from pyswarm.agent_runtime.image.manifest import Descriptor
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.registry.pull import Puller
from pyswarm.proto.errors import WrongDigest
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.image_peers.pull_status import PullStatus
from pyswarm.worker.image_peers.source import Source

pytestmark = [pytest.mark.kernel, pytest.mark.long]

BASE = layer_tar(entry("base", random.Random(0).randbytes(200_000)))
IMAGES = [make_image(BASE, layer_tar(entry("top", b"%d" % number))) for number in range(4)]
BASE_BLOB = digest_of(IMAGES[0].layers[0])
MAKER = CertificateMaker()
Nodes = Callable[..., Awaitable[LayerNode]]


@pytest.fixture(autouse=True)
def _generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """All nodes share one event loop, which a busy machine stops for longer than a transfer is given."""
    for name in ("source.CONNECT_TIMEOUT_SECONDS", "source.LISTENER_STARTUP_SECONDS", "speed.WINDOW_SECONDS"):
        monkeypatch.setattr(f"pyswarm.worker.image_peers.{name}", TIMEOUT_SECONDS)
    for name in ("FIRST_BYTE_SECONDS", "WINDOW_SECONDS"):
        monkeypatch.setattr(transfers, name, TIMEOUT_SECONDS)


@pytest.fixture
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Nodes]:
    folder = tmp_path_factory.mktemp("n")
    async with AsyncExitStack() as stack:

        async def make(name: str, *, has_them: bool = False) -> LayerNode:
            MAKER.issue(NodePaths(folder / name).certificates, name, role=Role.WORKER)
            made = await stack.enter_async_context(layer_node(folder / name, "127.0.0.1", free_port()))
            for number, image in enumerate(IMAGES if has_them else ()):
                await made.load(f"own.test/app:{number}", image)
            return made

        yield make


@pytest.fixture
async def registries() -> AsyncIterator[list[FaultyRegistry]]:
    """One for each image."""
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(faulty_registry(image)) for image in IMAGES]


@pytest.fixture
def requested(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """How often each layer was requested from a peer, by diff id."""
    counts, layer = Counter[str](), Source.layer

    def counted(source: Source, diff_id: str, **options: Any) -> Any:
        counts[diff_id] += 1
        return layer(source, diff_id, **options)

    monkeypatch.setattr(Source, "layer", counted)
    return counts


async def fetch(
    reader: LayerNode, registry: FaultyRegistry, *sources: LayerNode, status: PullStatus | None = None
) -> None:
    reference = f"{registry.reference}@{registry.image.digest}"
    assignment = assigned(reader.name, reference, [each.as_source for each in sources])
    assert await reader.fetch(assignment, status) == ""
    assert (await reader.store.resolve(reference)).id == registry.image.id


def downloads_of_the_base(registries: list[FaultyRegistry]) -> int:
    return sum(registry.seen[200, f"/v2/web/blobs/{BASE_BLOB}"] for registry in registries)


@pytest.mark.parametrize("from_peers", [4, 2, 0], ids=["peers", "peers and registries", "registries"])
async def test_a_shared_layer_is_transferred_and_unpacked_once(
    node: Nodes,
    registries: list[FaultyRegistry],
    requested: Counter[str],
    monkeypatch: pytest.MonkeyPatch,
    from_peers: int,
) -> None:
    holder, reader = await node("holder", has_them=True), await node("reader")
    unpacked, extract = Counter[str](), StagedLayer.extract

    def counted(staged: StagedLayer, archive: IO[bytes], diff_id: str, **options: Any) -> None:
        unpacked[diff_id] += 1
        extract(staged, archive, diff_id, **options)

    monkeypatch.setattr(StagedLayer, "extract", counted)
    for registry in registries:
        registry.slow_seconds = 0.05  # so that the transfers overlap

    await asyncio.gather(*(fetch(reader, each, *[holder] * (n < from_peers)) for n, each in enumerate(registries)))

    assert requested[digest_of(BASE)] + downloads_of_the_base(registries) == 1
    assert list(unpacked.values()) == [1] * (1 + len(IMAGES))


async def test_nodes_that_are_each_others_source_for_one_base_do_not_deadlock(
    node: Nodes, registries: list[FaultyRegistry], requested: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each node asks the other for the base before its own pull from a registry gets to it."""
    a, b, may_download = await node("a"), await node("b"), asyncio.Event()
    fetch_layers = Puller._fetch

    async def later(*arguments: Any) -> None:
        await may_download.wait()
        await fetch_layers(*arguments)

    monkeypatch.setattr(Puller, "_fetch", later)
    first, second = registries[:2]
    fetches = asyncio.gather(fetch(a, first), fetch(b, first, a), fetch(b, second), fetch(a, second, b))
    await eventually(lambda: requested[digest_of(BASE)] == 2)
    monkeypatch.setattr(transfers, "FIRST_BYTE_SECONDS", 0.05)
    may_download.set()
    await asyncio.wait_for(fetches, TIMEOUT_SECONDS / 2)


@pytest.mark.parametrize("ending", ["cancelled", "corrupt"])
async def test_a_waiting_fetch_shows_the_others_progress_and_takes_over(
    node: Nodes, registries: list[FaultyRegistry], requested: Counter[str], monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    holder, reader, may_end = await node("holder", has_them=True), await node("reader"), asyncio.Event()

    async def blob(_: Registry, descriptor: Descriptor) -> AsyncIterator[bytes]:
        yield IMAGES[0].blobs[descriptor.digest][:5000]
        if descriptor.digest == BASE_BLOB:
            await may_end.wait()

    monkeypatch.setattr(Registry, "blob", blob)
    steps, status = [], PullStatus("web")
    pulling = asyncio.create_task(reader.store.pull(registries[0].reference, steps.append))
    await eventually(lambda: any(step.current_bytes == 5000 for step in steps))
    waiting = asyncio.create_task(fetch(reader, registries[1], holder, status=status))
    await eventually(lambda: status.current_bytes == 5000)
    assert not requested

    pulling.cancel() if ending == "cancelled" else may_end.set()
    with pytest.raises(asyncio.CancelledError if ending == "cancelled" else WrongDigest):
        await pulling
    await waiting
    assert requested[digest_of(BASE)] == 1
