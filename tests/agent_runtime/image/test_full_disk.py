"""Images on a disk that is full."""

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import MadeImage, entry, layer_tar, make_image, oci_layout

from pyswarm.agent_runtime.image import spool
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.errors import ResourceExhausted
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.kernel

SMALL = make_image(layer_tar(entry("small", b"small")))
PACKED_TOO_LARGE = make_image(
    layer_tar(entry("first", os.urandom(200_000))), layer_tar(entry("a", os.urandom(3 << 20)))
)
UNPACKED_TOO_LARGE = make_image(layer_tar(entry("first", os.urandom(200_000))), layer_tar(entry("a", bytes(3 << 20))))


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


def kept(disk: Path) -> list[Path]:
    return [path for folder in (disk / "content", disk / "layers") for path in folder.iterdir()]


@pytest.mark.parametrize("image", [PACKED_TOO_LARGE, UNPACKED_TOO_LARGE])
async def test_an_image_too_large_is_reported_and_its_space_is_freed(disk: Path, image: MadeImage) -> None:
    store = ImageStore(disk)
    async with faulty_registry(image) as registry:
        with pytest.raises(ResourceExhausted, match=f"no space left .* on the disk of {disk}") as caught:
            await store.pull(registry.reference, ignore)

    assert "pyswarm system prune" in caught.value.remedy
    assert kept(disk) == []
    async with faulty_registry(SMALL) as registry:
        assert (await store.pull(registry.reference, ignore)).id == SMALL.id


@pytest.mark.long
async def test_a_pull_needs_no_space_for_a_layers_archive_beside_its_files(
    disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, image = ImageStore(disk), make_image(layer_tar(entry("a", os.urandom(1_300_000))))
    async with faulty_registry(image) as registry:
        with pytest.raises(ResourceExhausted):  # the whole archive is one segment
            await store.pull(registry.reference, ignore)
        monkeypatch.setattr(spool, "SEGMENT_BYTES", 1 << 16)

        assert (await store.pull(registry.reference, ignore)).id == image.id


async def test_an_archive_too_large_is_reported_and_its_space_is_freed(disk: Path) -> None:
    store = ImageStore(disk)
    with pytest.raises(ResourceExhausted, match=f"no space left .* on the disk of {disk}"):
        await store.load(chunks(oci_layout(("web:1", UNPACKED_TOO_LARGE))))

    assert kept(disk) == []
    assert not list(disk.glob("load-*"))
    assert len(await store.load(chunks(oci_layout(("web:1", SMALL))))) == 1


async def test_an_image_can_be_removed_to_free_space(disk: Path) -> None:
    store = ImageStore(disk)
    await store.load(chunks(oci_layout(("web:1", SMALL))))
    usage = os.statvfs(disk)
    (disk / "others").write_bytes(bytes(usage.f_bavail * usage.f_frsize))

    assert (await store.remove("web:1", force=False, in_use=lambda _: False))[1] == [SMALL.id]

    assert kept(disk) == []
    assert await store.images() == []
    assert "web" not in (disk / "images.json").read_text()
