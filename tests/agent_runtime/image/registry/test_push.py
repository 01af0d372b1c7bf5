"""Pushing images to a real registry: digests, blob reuse and failures."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image, oci_layout, push
from lib.images.registry import LOGIN, LocalRegistry, docker_registry
from lib.images.registry_proxy import proxy_to

from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.proto.errors import InvalidReference, NotFound, PermissionDenied, SwarmError
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = [pytest.mark.kernel, pytest.mark.long]  # only root can give unpacked files their owners

COMMON = layer_tar(entry("common", b"common" * 100_000))
MADE = make_image(COMMON, layer_tar(entry("made", b"made")), COMMON)


@pytest.fixture(scope="module")
def registry() -> Iterator[LocalRegistry]:
    with docker_registry() as running:
        yield running


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    return ImageStore(tmp_path / "images")


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY", Backoff(first_seconds=0.001, cap_seconds=0.01))


def ignore(_: pb.PullProgress | pb.PushProgress) -> None:
    """Discard progress reports."""


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def pushed(store: ImageStore, name: str, **options: str) -> list[str]:
    """Push an image; return how each of its layers came there."""
    steps: dict[str, str] = {}

    def note(step: pb.PushProgress) -> None:
        steps[step.layer] = step.status

    await store.push(name, note, **options)  # type: ignore[arg-type]
    return sorted(steps.values())


async def pulled(folder: Path, name: str) -> tuple[str, list[list[str]]]:
    image = await ImageStore(folder).pull(name, ignore)
    return image.digest, [sorted(path.name for path in layer.iterdir()) for layer in image.layers]


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
async def test_a_loaded_image_is_pushed_and_can_be_pulled(
    registry: LocalRegistry, store: ImageStore, tmp_path: Path, compression: str
) -> None:
    name = f"{registry.host}/loaded-{compression}:1"
    await store.load(chunks(oci_layout((name, MADE))))

    assert await pushed(store, name, compression=compression) == ["Pushed", "Pushed"]

    digest, files = await pulled(tmp_path / "other", name)
    assert files == [["common"], ["made"], ["common"]]
    assert (await store.resolve(name)).digest == digest, "the name stands for what the registry has"
    assert (await store.resolve(name)).id == MADE.id
    assert await pushed(store, name, compression=compression) == ["Layer already exists"] * 2

    await store.tag(MADE.id, f"{registry.host}/again-{compression}:1")
    (again,) = await store.push(f"{registry.host}/again-{compression}:1", ignore)
    assert again.digest == digest, "it is what the registry has that gets another name"


async def test_layers_that_an_earlier_build_has_pushed_are_not_sent_again(
    registry: LocalRegistry, store: ImageStore, tmp_path: Path
) -> None:
    ways = []
    for number, repository in enumerate(("rebuilt", "rebuilt", "beside")):
        name = f"{registry.host}/{repository}:1"
        built = make_image(COMMON, layer_tar(entry(f"build-{number}", b"new")), compression="plain")
        await store.load(chunks(oci_layout((name, built))))
        ways.append(await pushed(store, name))

    assert ways == [["Pushed", "Pushed"], ["Layer already exists", "Pushed"], ["Mounted from rebuilt", "Pushed"]]
    assert (await pulled(tmp_path / "other", name))[1] == [["common"], ["build-2"]]


async def test_a_registry_that_an_image_is_only_named_after_is_not_asked(
    registry: LocalRegistry, store: ImageStore
) -> None:
    async with faulty_registry(MADE) as other:
        await store.load(chunks(oci_layout((other.reference, MADE))))
        await store.tag(other.reference, f"{registry.host}/renamed:1")
        await pushed(store, f"{registry.host}/renamed:1")
    assert not other.seen


async def test_a_pulled_image_keeps_its_digest_wherever_it_is_pushed(
    registry: LocalRegistry, store: ImageStore, tmp_path: Path
) -> None:
    push(registry.url, "origin", "1", MADE)
    await store.pull(f"{registry.host}/origin:1", ignore)
    with docker_registry() as elsewhere:
        for name, came in (
            (f"{registry.host}/beside:1", "Mounted from origin"), (f"{elsewhere.host}/there:2", "Pushed"),
        ):  # fmt: skip
            await store.tag(MADE.id, name)
            assert await pushed(store, name) == [came] * 2
            assert (await pulled(tmp_path / came, name))[0] == MADE.digest


async def test_a_pulled_image_is_recompressed_when_its_registry_is_gone(
    registry: LocalRegistry, store: ImageStore, tmp_path: Path
) -> None:
    with docker_registry() as gone:
        push(gone.url, "origin", "1", MADE)
        await store.pull(f"{gone.host}/origin:1", ignore)
    name = f"{registry.host}/orphan:1"
    await store.tag(MADE.id, name)

    (result,) = await store.push(name, ignore)

    assert (result.previous_digest, result.tag) == (MADE.digest, "1")
    assert await pulled(tmp_path / "other", name) == (result.digest, [["common"], ["made"], ["common"]])


async def test_a_repository_without_blobs_to_mount_is_skipped(
    registry: LocalRegistry, store: ImageStore, tmp_path: Path
) -> None:
    names = [f"{registry.host}/{name}:1" for name in ("never-pushed", "pushed")]
    await store.load(chunks(oci_layout(*((name, MADE) for name in names))))
    assert await pushed(store, names[1]) == ["Pushed"] * 2
    assert (await pulled(tmp_path / "other", names[1]))[1][1] == ["made"]


@pytest.mark.parametrize("kind", ["503", "cut", "late"])
async def test_a_push_recovers_from_any_failed_request(registry: LocalRegistry, store: ImageStore, kind: str) -> None:
    async with proxy_to(registry) as proxy:
        proxy.kind = kind
        while proxy.fails_at < proxy.requests:
            proxy.fails_at, proxy.requests = proxy.fails_at + 1, 0
            name = f"{proxy.host}/{kind}-{proxy.fails_at}:1"
            await store.load(chunks(oci_layout((name, MADE))))
            (result,) = await store.push(name, ignore)
            direct = name.replace(proxy.host, registry.host)
            assert await store.resolve_digest(direct) == result.digest
            await store.remove(name, force=True, in_use=lambda _: True)
    assert proxy.fails_at > 10


async def test_a_push_passes_a_limit_that_allows_no_two_requests_in_a_row(
    registry: LocalRegistry, store: ImageStore
) -> None:
    async with proxy_to(registry) as proxy:
        proxy.is_rate_limited, name = True, f"{proxy.host}/limited:1"
        await store.load(chunks(oci_layout((name, MADE))))
        assert await pushed(store, name) == ["Pushed"] * 2


async def test_a_push_does_not_return_the_registrys_cookie(registry: LocalRegistry, store: ImageStore) -> None:
    name = f"{registry.host}/harbor:1".replace("127.0.0.1", "localhost")  # aiohttp keeps no cookies of IP addresses
    await store.load(chunks(oci_layout((name, MADE))))
    assert await pushed(store, name) == ["Pushed"] * 2


async def test_all_tags_of_a_repository_are_pushed(registry: LocalRegistry, store: ImageStore) -> None:
    names = [f"{registry.host}/many:{tag}" for tag in ("1", "2")]
    await store.load(chunks(oci_layout(*((name, MADE) for name in names))))

    results = await store.push(f"{registry.host}/many", ignore, all_tags=True)

    assert [result.tag for result in results] == ["1", "2"]
    assert {await store.resolve_digest(name) for name in names} == {result.digest for result in results}


async def test_a_push_needs_the_right_login(store: ImageStore, tmp_path: Path) -> None:
    logins = tmp_path / "registries.json"
    with docker_registry(wants_login=True) as strict:
        store = ImageStore(tmp_path / "images", RegistrySettings(logins=logins))
        await store.load(chunks(oci_layout((f"{strict.host}/web:1", MADE))))
        with pytest.raises(PermissionDenied, match="login"):
            await store.push(f"{strict.host}/web:1", ignore)
        logins.write_text(f'{{"auths": {{"{strict.host}": {{"auth": "{LOGIN}"}}}}}}')
        await store.push(f"{strict.host}/web:1", ignore)


async def test_a_failed_push_is_an_error_and_leaves_no_tag(registry: LocalRegistry, store: ImageStore) -> None:
    name = f"{registry.host}/damaged:1"
    with pytest.raises(NotFound, match="no such image"):
        await store.push(name, ignore)
    with pytest.raises(InvalidReference):
        await store.push(f"{name}@{MADE.digest}", ignore)
    await store.load(chunks(oci_layout((name, MADE))))
    ((await store.resolve(name)).layers[1] / "made").write_bytes(b"fake")
    with pytest.raises(SwarmError, match="damaged"):
        await store.push(name, ignore)
    with pytest.raises(NotFound):
        await store.resolve_digest(name)
