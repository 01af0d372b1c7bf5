"""`image save`: the archive's contents, and its compatibility with other readers."""

import io
import json
import subprocess
import tarfile
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.oci_images import MadeImage, digest_of, entry, layer_tar, make_image, oci_layout

from pyswarm.agent_runtime.image.content import WrongDigest
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.errors import NotFound

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

COMMON = layer_tar(entry("common", b"common" * 1000))
ONE = make_image(COMMON, layer_tar(entry("one", b"one")))
TWO = make_image(COMMON, layer_tar(entry("two", b"two")), config={"Cmd": ["/two"]})


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    made = ImageStore(tmp_path / "images")
    await made.load(given(oci_layout(("one:1", ONE), ("one:2", ONE), ("lab.example/two:1", TWO))))
    return made


async def given(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def saved(store: ImageStore, *wanted: str) -> bytes:
    return b"".join([chunk async for chunk in store.save(wanted)])


def listed_images(archive: bytes) -> list[tuple[str, list[str] | None]]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        file = tar.extractfile("manifest.json")
        assert file is not None
        return [(image["Config"], image["RepoTags"]) for image in json.load(file)]


def config_of(image: MadeImage) -> str:
    return f"blobs/sha256/{image.id.removeprefix('sha256:')}"


async def test_a_saved_image_is_loaded_with_its_names(store: ImageStore, tmp_path: Path) -> None:
    archive = await saved(store, "one:1", "one:2", "lab.example/two:1")

    loaded = await ImageStore(tmp_path / "other").load(given(archive))

    assert {(image.id, image.references) for image in loaded} >= {
        (ONE.id, ("docker.io/library/one:1", "docker.io/library/one:2")),
        (TWO.id, ("lab.example/two:1",)),
    }
    assert archive.count(b"common" * 1000) == 1, "a layer is in it once"
    assert await saved(store, "one:2", "lab.example/two:1", "one:1") == archive, "equal images, equal archives"


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        pytest.param("one:1", ["one:1"], id="a name"),
        pytest.param("one", ["one:1", "one:2"], id="all tags of a repository"),
        pytest.param(ONE.id[7:19], None, id="an id goes without a name"),
        pytest.param("lab.example/two:1", ["lab.example/two:1"], id="of another registry"),
    ],
)
async def test_the_reference_decides_which_names_are_saved(
    store: ImageStore, wanted: str, names: list[str] | None
) -> None:
    assert listed_images(await saved(store, wanted)) == [(config_of(TWO if "two" in wanted else ONE), names)]


async def test_an_image_pulled_for_a_service_is_saved_by_its_listed_name(tmp_path: Path) -> None:
    store = ImageStore(tmp_path / "images")
    await store.load(given(oci_layout((f"one:1@sha256:{'a' * 64}", ONE))))
    assert listed_images(await saved(store, "one:1")) == [(config_of(ONE), ["one:1"])]


async def test_what_cannot_be_saved_is_an_error(store: ImageStore, tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="no such image"):
        await saved(store, "one:1", "three")
    layer = (await store.resolve("one:1")).layers[1]
    (layer / "one").write_bytes(b"two")
    with pytest.raises(WrongDigest, match="damaged"):
        await saved(store, "one:1")
    (tmp_path / "images/recipes" / digest_of(COMMON)[7:]).unlink()
    with pytest.raises(NotFound, match="earlier version"):
        await saved(store, "one:1")


async def test_the_sizes_of_layers_are_those_of_their_files(store: ImageStore, tmp_path: Path) -> None:
    assert await store.layer_sizes("one:1") == [6000, 3]
    (tmp_path / "images/recipes" / digest_of(COMMON)[7:]).unlink()
    assert await store.layer_sizes("one:1") == [6000, 3], "also of one that an earlier version has unpacked"


@pytest.mark.long
@pytest.mark.kernel
async def test_podman_takes_a_saved_image(store: ImageStore, tmp_path: Path) -> None:
    archive = tmp_path / "saved.tar"
    archive.write_bytes(await saved(store, "lab.example/two:1"))
    with tempfile.TemporaryDirectory(prefix="podman-") as run:  # podman wants a short one
        podman = ["podman", "--root", f"{tmp_path}/podman", "--runroot", run, "--storage-driver", "vfs"]
        done = subprocess.run([*podman, "load", "-i", str(archive)], check=False, capture_output=True, text=True)
        assert done.stdout == "Loaded image: lab.example/two:1\n", done.stderr
        listed = subprocess.run([*podman, "images", "-q", "--no-trunc"], check=True, capture_output=True, text=True)
        assert listed.stdout == f"{TWO.id}\n"
