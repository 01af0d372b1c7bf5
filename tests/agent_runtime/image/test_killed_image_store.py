"""A daemon killed in the middle of its work on images, at each of its steps."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images import killed_images
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image, oci_layout, symlink
from lib.images.registry import docker_registry

from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.v1 import runtime_pb2 as pb

NAME_BYTES = os.urandom(600_000)
"""Large enough to arrive in several chunks."""
LOWER = layer_tar(entry("etc/name", NAME_BYTES), symlink("etc/alias", "name"))
UPPER = layer_tar(entry("etc/other", b"upper"), entry("etc/.wh.alias"))
MADE = make_image(LOWER, UPPER)
WHOLE: list[dict[str, bytes | str]] = [{"etc/name": NAME_BYTES, "etc/alias": "name"}, {"etc/other": b"upper"}]


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


def unused(_: str) -> bool:
    return False


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def kill_at_each_step(operation: str, folder: Path, source: str) -> list[Path]:
    """Return the folders of the stores, each left by a daemon that got at least as far as the one before."""
    folder.mkdir()
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", killed_images.__name__, operation, str(folder), source),
        cwd=Path(killed_images.__file__).parents[2],
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await process.communicate()
    assert process.returncode == 0
    renamed = {step: int(count) for step, count in map(str.split, output.decode().splitlines())}
    return [folder / step for step in sorted(renamed, key=renamed.__getitem__)]


def files(layer: Path) -> dict[str, bytes | str]:
    return {
        str(path.relative_to(layer)): os.readlink(path) if path.is_symlink() else path.read_bytes()
        for path in layer.rglob("*")
        if path.is_symlink() or path.is_file()
    }


async def whole_images(store: ImageStore) -> int:
    """Return how many images the store offers, each of which must be whole."""
    listed = await store.images()
    for image in listed:
        assert [files(layer) for layer in (await store.resolve(image.id)).layers] == WHOLE
    return len(listed)


def on_disk(folder: Path) -> list[Path]:
    """Return everything the store keeps but its list of names."""
    return [
        *folder.glob("content/*"),
        *folder.glob("content/.*"),
        *folder.glob("layers/*"),
        *folder.glob("recipes/*"),
        *folder.glob("recipes/.*"),
        *folder.glob("load-*"),
    ]


async def assert_recovers(folder: Path, archive: bytes) -> int:
    """Return how many images a new daemon finds, after it brought the image and removed it without a trace."""
    store = ImageStore(folder)
    assert not [path for path in (*on_disk(folder), *folder.iterdir()) if path.name.startswith((".new-", "load-"))]
    found = await whole_images(store)
    await store.load(chunks(archive))
    assert await whole_images(store) == 1
    # A pull that was killed while it noted where the image came from has left a second name.
    await store.remove(MADE.id, force=True, in_use=unused)
    assert on_disk(folder) == []
    return found


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_a_killed_pull_leaves_nothing_that_counts_as_complete(tmp_path: Path) -> None:
    async with faulty_registry(MADE) as registry:
        left = await kill_at_each_step("pull", tmp_path / "killed", registry.reference)
    found = [await assert_recovers(folder, oci_layout(("web:1", MADE))) for folder in left]

    assert len(found) > 20, "the hook sees the steps"
    assert found == sorted(found), "once an image is there it is not lost again"


@pytest.mark.long
async def test_a_killed_load_leaves_nothing_that_counts_as_complete(tmp_path: Path) -> None:
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_layout(("web:1", MADE)))

    left = await kill_at_each_step("load", tmp_path / "killed", str(archive))
    found = [await assert_recovers(folder, archive.read_bytes()) for folder in left]

    assert len(found) > 20
    assert found == sorted(found)


@pytest.mark.long
async def test_a_killed_removal_is_atomic(tmp_path: Path) -> None:
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_layout(("web:1", MADE)))

    left = await kill_at_each_step("remove", tmp_path / "killed", str(archive))
    found = [await assert_recovers(folder, archive.read_bytes()) for folder in left]

    assert len(found) > 5
    assert found == sorted(found, reverse=True), "an image that is being removed does not come back"


@pytest.mark.long
async def test_a_killed_garbage_collection_removes_an_image_completely_or_not_at_all(tmp_path: Path) -> None:
    async with faulty_registry(MADE) as registry:
        left = await kill_at_each_step("clear", tmp_path / "killed", registry.reference)
    found = [await assert_recovers(folder, oci_layout(("web:1", MADE))) for folder in left]

    assert (found[0], found[-1]) == (1, 0)
    assert found == sorted(found, reverse=True)


@pytest.mark.long
@pytest.mark.parametrize("operation", ["push", "save"])
async def test_a_kill_during_a_push_or_save_keeps_the_image_and_leaves_no_partial_copy(
    tmp_path: Path, operation: str
) -> None:
    with docker_registry() as registry:
        name, archive = f"{registry.host}/web:1", tmp_path / "image.tar"
        archive.write_bytes(oci_layout((name, make_image(LOWER, UPPER, compression="plain"))))
        left = await kill_at_each_step(operation, tmp_path / "killed", str(archive))
        other = ImageStore(tmp_path / "other")
        for folder in left:
            store = ImageStore(folder)
            await store.push(name, lambda _: None)
            await other.pull(name, ignore)
            assert await whole_images(other) == 1
            assert await assert_recovers(folder, archive.read_bytes()) == 1

    assert len(left) > (5 if operation == "push" else 0)
