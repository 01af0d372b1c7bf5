"""Valid images that few tools produce, pulled and loaded."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import zstandard
from lib.images import oci_images
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import OCI_INDEX, digest_of, entry, layer_tar, make_image, make_index

from pyswarm.agent_runtime.image.manifest import this_architecture
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.v1 import layers_pb2

LAYER = layer_tar(entry("file", b"content"))


def index_of(*indexes: bytes) -> bytes:
    entries = [{"mediaType": OCI_INDEX, "digest": digest_of(each), "size": len(each)} for each in indexes]
    return json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}).encode()


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


IMAGE = make_image(LAYER)
FOREIGN, OURS = make_index(("s390x", make_image(layer_tar()))), make_index((this_architecture(), IMAGE))
OUTER = index_of(FOREIGN, OURS)


@pytest.mark.kernel
async def test_an_index_of_indexes_is_pulled_and_can_be_served_to_peers(tmp_path: Path) -> None:
    store = ImageStore(tmp_path / "first")
    async with faulty_registry(IMAGE) as registry:
        registry.tagged, registry.documents = OUTER, {digest_of(each): each for each in (FOREIGN, OURS)}
        assert (await store.pull(registry.reference, lambda _: None)).id == IMAGE.id
        await store.writer.collect()
        registry.manifest_gets = 0
        await store.pull(registry.reference, lambda _: None)
        assert registry.manifest_gets == 0

    documents = await store.exchange.documents(digest_of(OUTER), 0)
    request = layers_pb2.BeginImageRequest(reference=f"{registry.reference}@{digest_of(OUTER)}", documents=documents)
    peer = ImageStore(tmp_path / "peer")
    await peer.load(chunks(oci_images.oci_layout(("own.test/web:1", IMAGE))))
    _ = [step async for step in peer.exchange.begin(request)]
    await peer.writer.collect()
    assert await peer.exchange.documents(digest_of(OUTER), 0) == documents


@pytest.mark.kernel
async def test_an_index_of_indexes_is_loaded(tmp_path: Path) -> None:
    blobs = {**IMAGE.blobs, **{digest_of(each): each for each in (OUTER, FOREIGN, OURS, IMAGE.manifest)}}
    files = [entry(f"blobs/sha256/{digest[7:]}", blob) for digest, blob in blobs.items()]
    (loaded,) = await ImageStore(tmp_path).load(chunks(layer_tar(entry("index.json", index_of(OUTER)), *files)))
    assert loaded.id == IMAGE.id


@pytest.mark.parametrize("magic", [0x184D2A50, 0x184D2A5F], ids=hex)
@pytest.mark.kernel
async def test_a_zstd_layer_may_have_skippable_frames_anywhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, magic: int
) -> None:
    skippable = magic.to_bytes(4, "little") + (4).to_bytes(4, "little") + b"note"

    def compress(data: bytes) -> bytes:
        return skippable.join((b"", zstandard.compress(data[:700]), zstandard.compress(data[700:]), b""))

    monkeypatch.setitem(oci_images.COMPRESS, "zstd", compress)
    async with faulty_registry(make_image(LAYER, compression="zstd")) as registry:
        image = await ImageStore(tmp_path).pull(registry.reference, lambda _: None)
    assert (image.layers[0] / "file").read_bytes() == b"content"
