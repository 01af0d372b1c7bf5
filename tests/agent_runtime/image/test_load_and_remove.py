"""Loading images from archives, and what removing an image deletes and keeps."""

import asyncio
import bz2
import gzip
import json
import lzma
import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import zstandard
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import MadeImage, digest_of, entry, hard_link, layer_tar, make_image, oci_layout, symlink
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.image.content import WrongDigest
from pyswarm.agent_runtime.image.in_use import used_by
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.docker_api.image_list import find_image
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, InvalidReference, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

COMMON = layer_tar(entry("common", b"common"))
ONE = make_image(COMMON, layer_tar(entry("one", b"one")))
TWO = make_image(COMMON, layer_tar(entry("two", b"two")))


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    return ImageStore(tmp_path)


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


def used(_: str) -> bool:
    return True


def unused(_: str) -> bool:
    return False


def docker_save(name: str, image: MadeImage, tars: tuple[bytes, ...]) -> bytes:
    listed = [{"Config": "config.json", "RepoTags": [name], "Layers": [f"{n}/layer.tar" for n in range(len(tars))]}]
    files = [entry(f"{n}/layer.tar", tar) for n, tar in enumerate(tars)]
    return layer_tar(entry("manifest.json", json.dumps(listed).encode()), entry("config.json", image.config), *files)


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 1000):
        yield data[start : start + 1000]


async def load(store: ImageStore, *named: tuple[str, MadeImage]) -> None:
    await store.load(chunks(oci_layout(*named)))


def on_disk(folder: Path) -> tuple[int, int]:
    """Return how many blobs and layers there are."""
    return len(list((folder / "content").iterdir())), len(list((folder / "layers").iterdir()))


async def test_an_oci_layout_brings_its_images_by_name(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE), ("lab.example/two:2", TWO))

    listed = {reference: image for image in await store.images() for reference in image.references}
    assert set(listed) == {"docker.io/library/one:1", "lab.example/two:2"}
    assert listed["lab.example/two:2"].id == TWO.id
    assert listed["lab.example/two:2"].platform.architecture == "amd64"
    assert listed["lab.example/two:2"].created_at > 0
    assert (await store.resolve("one:1")).id == ONE.id
    assert on_disk(tmp_path) == (4, 3), "the common layer is there once"


async def test_a_docker_save_archive_is_loaded(store: ImageStore) -> None:
    tars = (COMMON, layer_tar(entry("two", b"two")))

    (image,) = await store.load(chunks(docker_save("web:1", TWO, tars)))

    assert image.id == TWO.id
    assert image.references == ("docker.io/library/web:1",)
    assert (image.layers[1] / "two").read_text() == "two"


@pytest.mark.parametrize(
    "compress", [gzip.compress, zstandard.compress, bz2.compress, lzma.compress], ids=["gzip", "zstd", "bzip2", "xz"]
)
async def test_a_saved_image_may_be_compressed(store: ImageStore, compress: Callable[[bytes], bytes]) -> None:
    (image,) = await store.load(chunks(compress(oci_layout(("one:1", ONE)))))

    assert image.id == ONE.id


async def test_a_tag_alone_is_no_name(store: ImageStore) -> None:
    (image,) = await store.load(chunks(oci_layout(("stable", ONE))))
    assert (image.references, image.bare_tag) == ((), "stable")
    assert [each.id for each in await store.images()] == [ONE.id]


async def test_an_image_gets_one_more_name(store: ImageStore) -> None:
    await load(store, ("one:1", ONE), ("two:1", TWO))
    await store.tag("one:1", "lab.example/app")
    await store.tag(ONE.id[7:19], "two:1")
    assert (await store.resolve("lab.example/app:latest")).id == ONE.id
    assert (await store.resolve(ONE.id)).references == (
        "docker.io/library/one:1", "docker.io/library/two:1", "lab.example/app:latest",
    )  # fmt: skip
    assert (await store.resolve(TWO.id)).references == (), "its name has moved"
    for source, target, error in [("none", "x", NotFound), ("one:1", f"x@{ONE.digest}", InvalidReference)]:
        with pytest.raises(error):
            await store.tag(source, target)


async def test_an_image_may_have_settings_alone_and_null_for_what_is_empty(store: ImageStore) -> None:
    document = {"os": "linux", "config": {"Cmd": ["/x"], "Env": None, "Shell": ["/bin/bash", "-c"]}}
    config = json.dumps(document | {"rootfs": {"type": "layers", "diff_ids": None}}).encode()
    listed = json.dumps([{"Config": "c", "RepoTags": None, "Layers": None}]).encode()

    (image,) = await store.load(chunks(layer_tar(entry("manifest.json", listed), entry("c", config))))

    assert image.config["config"] == {"Cmd": ["/x"], "Env": [], "Shell": ["/bin/bash", "-c"]}
    assert [list(layer.iterdir()) for layer in image.layers] == [[]], "overlayfs wants a layer"
    assert [each.shell for each in await store.images()] == [["/bin/bash", "-c"]]


async def test_an_image_with_two_manifests_is_listed_once(store: ImageStore) -> None:
    tars = (COMMON, layer_tar(entry("one", b"one")))
    await load(store, ("one:1", ONE))
    await store.load(chunks(docker_save("other:1", ONE, tars)))

    (image,) = await store.images()

    assert image.references == ["docker.io/library/one:1", "docker.io/library/other:1"]


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        pytest.param({}, types_pb2.HealthConfig(), id="none"),
        pytest.param({"Healthcheck": {"Test": "x"}}, types_pb2.HealthConfig(), id="malformed"),
        pytest.param({"Healthcheck": {"Test": ["CMD", "x"], "Interval": "5s"}}, types_pb2.HealthConfig(), id="wrong"),
        pytest.param(
            {"Healthcheck": {"Test": ["CMD-SHELL", "x"], "Interval": 5 * 10**9, "Timeout": 10**9, "Retries": 4}},
            types_pb2.HealthConfig(test=["CMD-SHELL", "x"], interval_seconds=5, timeout_seconds=1, retries=4),
            id="Docker's own form",
        ),
    ],
)
async def test_an_images_health_check_is_listed(store: ImageStore, config, expected) -> None:
    await load(store, ("checked:1", make_image(COMMON, config=config)))
    (image,) = await store.images()
    assert image.healthcheck == expected


@pytest.mark.parametrize(
    ("archive", "error"),
    [
        pytest.param(b"", InvalidArgument, id="nothing"),
        pytest.param(b"x" * 5000, InvalidArgument, id="no archive"),
        pytest.param(gzip.compress(oci_layout(("a:1", ONE)))[:-900], InvalidArgument, id="cut off"),
        pytest.param(bz2.compress(oci_layout(("a:1", ONE)))[:-900], InvalidArgument, id="cut off, of bzip2"),
        pytest.param(b"BZh9" + b"x" * 500, InvalidArgument, id="no bzip2"),
        pytest.param(layer_tar(entry("file")), InvalidArgument, id="an archive of something else"),
        pytest.param(layer_tar(entry("index.json", b"{}")), InvalidArgument, id="no images"),
        pytest.param(layer_tar(entry("manifest.json", b'[{"Config": 5}]')), InvalidArgument, id="malformed"),
        pytest.param(
            layer_tar(symlink("manifest.json", "/etc/passwd")),
            InvalidArgument,
            id="a link to what is not the archive's",
        ),
        pytest.param(layer_tar(hard_link("manifest.json", "/etc/passwd")), InvalidArgument, id="the same, hard"),
        pytest.param(
            oci_layout(("a:1", replace(ONE, blobs={**ONE.blobs, ONE.id: ONE.config + b" "}))), WrongDigest, id="config"
        ),
        pytest.param(
            oci_layout(("a:1", replace(ONE, blobs={**ONE.blobs, digest_of(ONE.layers[0]): TWO.layers[1]}))),
            WrongDigest,
            id="layer",
        ),
    ],
)
async def test_a_bad_archive_is_refused_and_leaves_nothing(
    store: ImageStore, tmp_path: Path, archive: bytes, error: type[Exception]
) -> None:
    with pytest.raises(error):
        await store.load(chunks(archive))

    assert on_disk(tmp_path) == (0, 0)
    assert not list(tmp_path.glob("load-*"))


async def test_an_archive_may_not_point_at_other_files_of_the_machine(store: ImageStore, tmp_path: Path) -> None:
    (tmp_path / "secret.json").write_bytes(ONE.config)
    listed = [{"Config": "c", "RepoTags": ["web:1"], "Layers": []}]
    for target in (str(tmp_path / "secret.json"), "../../secret.json"):
        archive = layer_tar(entry("manifest.json", json.dumps(listed).encode()), symlink("c", target))
        with pytest.raises(InvalidArgument, match="has no file"):
            await store.load(chunks(archive))


async def test_removal_deletes_layers_that_no_other_image_needs(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE), ("two:1", TWO))

    assert await store.remove("one:1", force=False, in_use=unused) == (["docker.io/library/one:1"], [ONE.id])

    assert on_disk(tmp_path) == (2, 2)
    assert ((await store.resolve("two:1")).layers[0] / "common").exists()
    with pytest.raises(NotFound):
        await store.remove("one:1", force=False, in_use=unused)
    await store.remove(TWO.id[7:15], force=False, in_use=unused)
    assert on_disk(tmp_path) == (0, 0)


async def test_one_of_several_names_is_untagged_only(store: ImageStore) -> None:
    await load(store, ("one:1", ONE), ("one:latest", ONE))

    with pytest.raises(FailedPrecondition, match="2 names"):
        await store.remove(ONE.id, force=False, in_use=unused)
    assert await store.remove("one", force=False, in_use=used) == (["docker.io/library/one:latest"], [])
    assert (await store.resolve(ONE.id)).references == ("docker.io/library/one:1",)


async def test_the_name_that_a_service_pinned_does_not_keep_an_id_from_being_removed(store: ImageStore) -> None:
    pinned = f"one:1@{'sha256:' + 'a' * 64}"
    await load(store, ("one:1", ONE), (pinned, ONE), ("two:1", TWO), (pinned.replace("one", "other"), TWO))

    assert (await store.remove(ONE.id, force=False, in_use=unused))[1] == [ONE.id]
    with pytest.raises(FailedPrecondition, match="2 names"):
        await store.remove(TWO.id, force=False, in_use=unused)


async def test_an_image_pulled_for_a_service_is_removed_by_its_listed_name(store: ImageStore) -> None:
    first, second = f"one:1@{'sha256:' + 'a' * 64}", f"one:1@{'sha256:' + 'b' * 64}"
    await load(store, (first, ONE), ("two:1", TWO))

    assert await store.remove("one:1", force=False, in_use=unused) == ([f"docker.io/library/{first}"], [ONE.id])

    await load(store, (first, ONE), (second, TWO))
    with pytest.raises(InvalidArgument, match="one:1 is ambiguous: it matches 2 local images"):
        await store.remove("one:1", force=False, in_use=unused)


async def test_an_image_pulled_for_a_service_runs_by_its_listed_name(store: ImageStore) -> None:
    await load(store, (f"one:1@{'sha256:' + 'b' * 64}", ONE))
    assert (await store.resolve("one:1")).id == ONE.id

    await load(store, (f"one:1@{'sha256:' + 'a' * 64}", TWO))
    assert (await store.resolve("one:1")).id == TWO.id, "the latest version"
    assert [image.id for image in await store.detailed("one:1", with_sizes=False)] == [TWO.id]
    assert await store.layer_sizes("one:1") == await store.layer_sizes(TWO.id)

    await store.tag(ONE.id, "one:1")
    assert (await store.resolve("one:1")).id == ONE.id, "the tag itself comes first"
    with pytest.raises(NotFound):
        await store.resolve("one:2")


async def with_two_manifests(store: ImageStore) -> None:
    await load(store, ("one:1", ONE))
    await store.load(chunks(docker_save("other:1", ONE, (COMMON, layer_tar(entry("one", b"one"))))))


async def test_an_image_with_two_manifests_keeps_its_other_name(store: ImageStore, tmp_path: Path) -> None:
    await with_two_manifests(store)

    assert await store.remove("other:1", force=False, in_use=used) == (["docker.io/library/other:1"], [])

    (image,) = await store.images()
    assert image.references == ["docker.io/library/one:1"]
    assert on_disk(tmp_path) == (2, 2)
    assert await store.remove("one:1", force=False, in_use=unused) == (["docker.io/library/one:1"], [ONE.id])
    assert on_disk(tmp_path) == (0, 0)


async def test_an_image_with_two_manifests_is_gone_when_removed_by_id(store: ImageStore, tmp_path: Path) -> None:
    await with_two_manifests(store)

    with pytest.raises(FailedPrecondition, match="2 names"):
        await store.remove(ONE.id, force=False, in_use=unused)
    untagged, deleted = await store.remove(ONE.id, force=True, in_use=unused)

    assert (len(untagged), deleted, on_disk(tmp_path)) == (2, [ONE.id], (0, 0))


async def test_an_image_by_id_loses_all_names_with_force(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE), ("one:latest", ONE))

    untagged, deleted = await store.remove(ONE.id, force=True, in_use=unused)

    assert (len(untagged), deleted, on_disk(tmp_path)) == (2, [ONE.id], (0, 0))


async def test_an_image_in_use_is_not_removed(store: ImageStore) -> None:
    await load(store, ("one:1", ONE))

    with pytest.raises(FailedPrecondition, match="used by a container"):
        await store.remove("one:1", force=False, in_use=lambda image_id: image_id == ONE.id)
    assert (await store.resolve("one:1")).id == ONE.id


def test_the_error_names_the_containers_and_how_to_remove_them() -> None:
    own = pb.ContainerConfig(name="db")
    task = pb.ContainerConfig(labels={"pyswarm.task.name": "web.1.abc", "pyswarm.service.name": "web"})
    assert str(used_by("one:1", {"a": own})) == (
        "image one:1 is used by a container on this node: db\n"
        "Run `pyswarm rm db` first, or use --force to remove the name only."
    )
    assert str(used_by("one:1", {"a": task, "b": own})) == (
        "image one:1 is used by 2 containers on this node: db, web.1.abc\n"
        "Run `pyswarm rm db` and `pyswarm service rm web` first, or use --force to remove the name only."
    )
    assert used_by("one:1", dict.fromkeys("abcdefg", pb.ContainerConfig())).message.endswith("d, e and 2 more")


async def test_force_takes_the_name_of_an_image_in_use_and_leaves_its_layers(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE), ("two:1", TWO))

    assert await store.remove("one:1", force=True, in_use=used) == (["docker.io/library/one:1"], [])
    await store.remove("two:1", force=False, in_use=unused)

    with pytest.raises(NotFound):
        await store.resolve("one:1")
    assert on_disk(tmp_path) == (2, 2)
    assert await ImageStore(tmp_path).remove(ONE.id, force=False, in_use=unused) == ([], [ONE.id])
    assert on_disk(tmp_path) == (0, 0)


async def test_removing_during_a_pull_leaves_the_layers_it_shares(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE))
    async with faulty_registry(TWO) as registry, asyncio.TaskGroup() as tasks:

        def remove_the_other(step: pb.PullProgress) -> None:
            # The pull has found the common layer here, and is about to fetch its own.
            if step.status == "Already exists":
                removing.append(tasks.create_task(store.remove("one:1", force=False, in_use=unused)))

        removing: list[asyncio.Task[tuple[list[str], list[str]]]] = []
        image = await store.pull(registry.reference, remove_the_other)

    assert removing[0].result() == (["docker.io/library/one:1"], [ONE.id])
    assert (image.layers[0] / "common").exists()
    assert on_disk(tmp_path) == (2, 2), "what the pull kept from being collected is collected when it ends"


@pytest.mark.long
async def test_a_stalled_save_keeps_only_the_layers_of_its_own_images(store: ImageStore, tmp_path: Path) -> None:
    large = make_image(layer_tar(entry("large", bytes(3 << 20))), COMMON)
    await load(store, ("large:1", large), ("two:1", TWO))
    saving = store.save(["large:1"])
    archive = await anext(saving)

    for name in ("large:1", "two:1"):
        await store.remove(name, force=False, in_use=unused)
    assert on_disk(tmp_path) == (0, 2)

    archive += b"".join([chunk async for chunk in saving])
    assert on_disk(tmp_path) == (0, 0)
    assert [image.id for image in await store.load(chunks(archive))] == [large.id]


async def test_a_stalled_upload_does_not_postpone_the_deletion_of_layers(store: ImageStore, tmp_path: Path) -> None:
    await load(store, ("one:1", ONE))

    async def upload() -> AsyncIterator[bytes]:
        archive = oci_layout(("two:1", TWO))
        yield archive[:1000]
        await store.remove("one:1", force=False, in_use=unused)
        assert on_disk(tmp_path) == (0, 0)
        yield archive[1000:]

    (image,) = await store.load(upload())
    assert (image.layers[0] / "common").exists()


async def test_a_cancelled_removal_still_blocks_reuse_of_the_layers_it_deletes(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    await load(store, ("one:1", ONE))
    deletes, may_go_on, remove = threading.Event(), threading.Event(), LayerStore.remove

    def remove_when_released(layers: LayerStore, chain_id: str) -> None:
        deletes.set()
        assert may_go_on.wait(TIMEOUT_SECONDS)
        remove(layers, chain_id)

    monkeypatch.setattr(LayerStore, "remove", remove_when_released)
    removing = asyncio.create_task(store.remove("one:1", force=False, in_use=unused))
    assert await asyncio.to_thread(deletes.wait, TIMEOUT_SECONDS)
    removing.cancel()
    loading = asyncio.create_task(load(store, ("two:1", TWO)))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not removing.done()

    may_go_on.set()
    await loading
    assert removing.cancelled()
    assert ((await store.resolve("two:1")).layers[0] / "common").exists()


async def test_a_cancelled_load_leaves_nothing(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, may_go_on, unpack = threading.Event(), threading.Event(), LayerStore.unpack

    def unpack_later(*arguments: Any) -> None:
        begun.set()
        assert may_go_on.wait(TIMEOUT_SECONDS)
        unpack(*arguments)

    monkeypatch.setattr(LayerStore, "unpack", unpack_later)
    loading = asyncio.create_task(load(store, ("one:1", ONE)))
    assert await asyncio.to_thread(begun.wait, TIMEOUT_SECONDS)
    loading.cancel()
    await asyncio.wait([loading], timeout=0.1)  # it may have ended too early: there is no way to observe that it waits
    may_go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await loading
    await asyncio.get_running_loop().shutdown_default_executor()  # nothing goes on in a thread
    assert on_disk(tmp_path) == (0, 0)
    assert not list(tmp_path.glob("load-*"))


async def test_a_name_wins_over_an_id_that_begins_with_it_here_and_in_clients(store: ImageStore) -> None:
    name = ONE.id.removeprefix("sha256:")[:4]

    async def archive() -> AsyncIterator[bytes]:
        yield oci_layout(("one:1", ONE), (f"{name}:latest", TWO))

    await store.load(archive())
    images = await store.detailed("", with_sizes=False)
    for query, expected in ((name, TWO), (f"sha256:{name}", ONE), (ONE.id.removeprefix("sha256:"), ONE)):
        assert (await store.resolve(query)).id == find_image(query, images).id == expected.id
    await store.remove(name, force=False, in_use=lambda _: False)
    assert [image.id for image in await store.images()] == [ONE.id]


async def test_a_short_hexadecimal_name_shows_an_image_but_never_runs_or_removes_it(store: ImageStore) -> None:
    await load(store, ("one:1", ONE))
    digits, images = ONE.id.removeprefix("sha256:"), await store.detailed("", with_sizes=False)
    for name in (digits[:1], digits[:3]):
        assert find_image(name, images).id == ONE.id
        with pytest.raises(NotFound):
            await store.resolve(name)
        with pytest.raises(NotFound):
            await store.remove(name, force=True, in_use=unused)
    assert (await store.resolve(digits[:4])).id == ONE.id
