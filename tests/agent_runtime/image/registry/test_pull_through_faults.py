"""Pulling from registries that fail, lie, redirect and want tokens."""

import asyncio
import json
import os
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.image.content import WrongDigest
from pyswarm.agent_runtime.image.layers.staged_layer import StagedLayer
from pyswarm.agent_runtime.image.registry import client, transport
from pyswarm.agent_runtime.image.registry.pull import MAX_CONCURRENT_DOWNLOADS
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import uses_plain_http
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

MADE = make_image(layer_tar(entry("file", os.urandom(200_000))))
LAYER = digest_of(MADE.layers[0])


@pytest.fixture
async def registry() -> AsyncIterator[FaultyRegistry]:
    async with faulty_registry(MADE) as running:
        yield running


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY", Backoff(first_seconds=0.001, cap_seconds=0.01))


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    return ImageStore(tmp_path)


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


def kept(tmp_path: Path) -> list[str]:
    """Return what of layers and unfinished downloads lies in the store."""
    return [str(path) for path in (*tmp_path.glob("layers/*"), *tmp_path.glob("content/.*"))]


async def test_a_transient_failure_is_retried(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.failures = 3

    assert (await store.pull(registry.reference, ignore)).id == MADE.id


async def test_a_persistent_failure_is_given_up(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.failures = 1000

    with pytest.raises(Unavailable, match="503"):
        await store.pull(registry.reference, ignore)
    assert 1000 - registry.failures == retry.TRANSFER.attempts


@pytest.mark.parametrize("knows_ranges", [True, False])
async def test_a_broken_download_is_resumed(registry: FaultyRegistry, store: ImageStore, knows_ranges: bool) -> None:
    registry.cut_blobs, registry.knows_ranges = 3, knows_ranges

    image = await store.pull(registry.reference, ignore)

    assert (image.layers[0] / "file").stat().st_size == 200_000
    assert knows_ranges == any(status == 206 for status, _ in registry.seen)


async def test_a_large_download_may_break_often(
    registry: FaultyRegistry, store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "RETRY_RESET_BYTES", 1)
    monkeypatch.setattr(client, "TRANSFER", retry.BRIEF)
    registry.cut_blobs = 12

    assert (await store.pull(registry.reference, ignore)).id == MADE.id


async def test_a_stalled_download_is_resumed(
    registry: FaultyRegistry, store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The stall timeout is longer than the retry deadline.
    monkeypatch.setattr(transport, "STALL_SECONDS", 0.3)
    monkeypatch.setattr(client, "TRANSFER", retry.TRANSFER._replace(seconds=0.2))
    registry.stalled_blobs = 2

    image = await store.pull(registry.reference, ignore)

    assert (image.layers[0] / "file").stat().st_size == 200_000


async def test_a_download_that_always_breaks_is_given_up(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path
) -> None:
    registry.cut_blobs, registry.knows_ranges = 1000, False

    with pytest.raises(Unavailable, match="cannot reach registry"):
        await store.pull(registry.reference, ignore)
    assert kept(tmp_path) == []


@pytest.mark.parametrize("digest", [LAYER, MADE.id], ids=["layer", "config"])
async def test_a_changed_byte_is_found_and_nothing_kept(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path, digest: str
) -> None:
    registry.corrupt = digest

    with pytest.raises(WrongDigest):
        await store.pull(registry.reference, ignore)
    assert kept(tmp_path) == []
    assert await store.images() == []


async def test_a_manifest_that_is_not_the_pinned_one_is_refused(registry: FaultyRegistry, store: ImageStore) -> None:
    with pytest.raises(WrongDigest):
        await store.pull(f"{registry.host}/web@sha256:{'0' * 64}", ignore)


async def test_a_layer_that_unpacks_to_something_else_is_refused(tmp_path: Path) -> None:
    lying = make_image(layer_tar(entry("file", b"x")), diff_ids=[f"sha256:{'0' * 64}"])
    async with faulty_registry(lying) as registry:
        with pytest.raises(WrongDigest, match="layer digest mismatch"):
            await ImageStore(tmp_path).pull(registry.reference, ignore)
    assert kept(tmp_path) == []


async def test_a_blob_longer_than_declared_is_cut_short(tmp_path: Path) -> None:
    manifest = json.loads(MADE.manifest)
    manifest["layers"][0]["size"] = 10
    async with faulty_registry(replace(MADE, manifest=json.dumps(manifest).encode())) as registry:
        with pytest.raises(WrongDigest, match="longer than the 10 bytes"):
            await ImageStore(tmp_path).pull(registry.reference, ignore)


@pytest.mark.parametrize(
    "manifest",
    [
        pytest.param(b"<html>", id="no JSON"),
        pytest.param(b"[]", id="no object"),
        pytest.param(b'{"schemaVersion": 1}', id="the ancient schema"),
        pytest.param(b'{"schemaVersion": 2, "layers": {}}', id="no config"),
        pytest.param(b'{"schemaVersion": 2, "config": {"digest": "sha256:../../x"}, "layers": []}', id="a path"),
        pytest.param(b'{"schemaVersion": 2, "config": {"digest": 5}, "layers": []}', id="a number for a digest"),
        pytest.param(b'{"manifests": [5]}', id="a number for a manifest"),
    ],
)
async def test_a_malformed_manifest_gives_a_clear_error(tmp_path: Path, manifest: bytes) -> None:
    async with faulty_registry(replace(MADE, manifest=manifest)) as registry:
        with pytest.raises(SwarmError) as caught:
            await ImageStore(tmp_path).pull(registry.reference, ignore)
    assert not isinstance(caught.value, NotFound)
    assert "web:1" in caught.value.message or isinstance(caught.value, InvalidArgument)


async def test_a_token_is_fetched_when_asked_for(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.token = "abc"

    await store.pull(registry.reference, ignore)

    assert registry.seen[200, "/token"] == 1


@pytest.mark.parametrize("token", ["", "abc"], ids=["shown to the registry", "shown for a token"])
async def test_the_nodes_credentials_are_sent_to_a_registry_that_requires_them(
    registry: FaultyRegistry, tmp_path: Path, token: str
) -> None:
    logins = tmp_path / "registries.json"
    store = ImageStore(tmp_path / "store", RegistrySettings(logins=logins))
    registry.token, registry.login = token, "bWU6c2VjcmV0"
    with pytest.raises(PermissionDenied, match="pull access denied" if token else "no basic auth cred") as refused:
        await store.pull(registry.reference, ignore)
    assert f"pyswarm login {registry.host}" in refused.value.remedy
    logins.write_text(json.dumps({"auths": {registry.host: {"auth": "d3Jvbmc6b25l"}}, "credsStore": "desktop"}))
    with pytest.raises(PermissionDenied):
        await store.pull(registry.reference, ignore)
    logins.write_text(json.dumps({"auths": {registry.host: {"auth": registry.login}}}))
    assert (await store.pull(registry.reference, ignore)).references == (registry.reference,)


@pytest.mark.parametrize("token", ["", "abc"])
async def test_a_login_is_checked_the_way_it_will_be_used(
    registry: FaultyRegistry, store: ImageStore, token: str
) -> None:
    registry.token, registry.login = token, "bWU6c2VjcmV0"
    await store.check_login(registry.host, registry.login)
    with pytest.raises(PermissionDenied, match="name and password"):
        await store.check_login(registry.host, "d3Jvbmc6b25l")


async def test_a_failed_token_request_is_retried(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.token, registry.token_failures = "abc", 2

    assert (await store.pull(registry.reference, ignore)).id == MADE.id


async def test_a_pull_fails_when_no_token_is_available(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.token, registry.token_failures = "abc", 1000

    with pytest.raises(Unavailable, match="503 for a token"):
        await store.pull(registry.reference, ignore)
    assert 1000 - registry.token_failures == retry.TRANSFER.attempts


async def test_a_token_that_expires_during_a_pull_is_renewed(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.token = "abc"
    registry.on_manifest = lambda: setattr(registry, "token", "def")

    await store.pull(registry.reference, ignore)

    assert registry.seen[200, "/token"] == 2


async def test_a_pull_without_required_credentials_is_denied(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.token, registry.gives_tokens = "abc", False

    with pytest.raises(PermissionDenied, match=f"^pull access denied for {registry.host}/web: .*web:1"):
        await store.pull(registry.reference, ignore)


@pytest.mark.long
@pytest.mark.parametrize("step", ["Pulling from", "Downloading", "Extracting", "Pull complete"])
async def test_a_cancelled_pull_does_not_affect_a_pull_that_waits_for_it(
    registry: FaultyRegistry, store: ImageStore, step: str
) -> None:
    def cancel(seen: pb.PullProgress) -> None:
        if seen.status.startswith(step):
            cancelled.cancel()

    async with asyncio.TaskGroup() as tasks:
        cancelled = tasks.create_task(store.pull(registry.reference, cancel))
        waiting = tasks.create_task(store.pull(registry.reference, ignore))

    assert cancelled.cancelled()
    assert (waiting.result().layers[0] / "file").stat().st_size == 200_000
    assert len(await store.images()) == 1


async def test_a_cancelled_pull_waits_for_its_unpacking_and_leaves_nothing(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its leftovers on a full disk used to survive the cleanup, or appear just after it."""
    begun, may_go_on = threading.Event(), threading.Event()
    extract = StagedLayer.extract

    def extract_later(*arguments: Any) -> None:
        begun.set()
        assert may_go_on.wait(TIMEOUT_SECONDS)
        extract(*arguments)

    monkeypatch.setattr(StagedLayer, "extract", extract_later)
    pulling = asyncio.create_task(store.pull(registry.reference, ignore))
    assert await asyncio.to_thread(begun.wait, TIMEOUT_SECONDS)
    pulling.cancel()
    ended, _ = await asyncio.wait([pulling], timeout=0.1)  # there is no way to observe that it waits
    may_go_on.set()
    assert not ended
    with pytest.raises(asyncio.CancelledError):
        await pulling
    assert kept(tmp_path) == []


async def test_a_redirect_is_followed_without_the_token(registry: FaultyRegistry, store: ImageStore) -> None:
    registry.redirects, registry.token = True, "abc"

    await store.pull(registry.reference, ignore)

    assert registry.seen[200, f"/elsewhere/{LAYER}"] == 1


async def test_the_login_is_not_sent_where_a_redirects_target_asks_for_it(
    registry: FaultyRegistry, store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with faulty_registry(MADE) as blob_store:

        async def redirect(request: web.Request, digest: str) -> web.Response:
            return web.Response(status=307, headers={"Location": f"http://{blob_store.host}/v2/web/blobs/{digest}"})

        monkeypatch.setattr(registry, "_blob", redirect)
        registry.login, blob_store.token = "bWU6c2VjcmV0", "abc"
        with pytest.raises(PermissionDenied):
            await store.pull(registry.reference, ignore, login=pb.RegistryLogin(password=registry.login))
    assert (list(blob_store.seen), blob_store.authorizations) == ([(401, f"/v2/web/blobs/{MADE.id}")], set())


async def test_a_second_pull_asks_for_the_manifest_only(registry: FaultyRegistry, store: ImageStore) -> None:
    await store.pull(registry.reference, ignore)
    before = registry.seen.total()

    await store.pull(registry.reference, ignore)

    assert registry.seen.total() == before + 1


async def test_an_image_of_an_earlier_version_gets_its_recipes_when_pulled_again(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path
) -> None:
    image = await store.pull(registry.reference, ignore)
    for recipe in (tmp_path / "recipes").iterdir():
        recipe.unlink()
    requests = registry.seen.total()

    await store.pull(registry.reference, ignore)
    assert registry.seen.total() == requests + 1, "a task needs none"
    assert await store.pull(registry.reference, ignore, with_recipes=True) == image
    assert len(list((tmp_path / "recipes").iterdir())) == 1
    await store.pull(f"{registry.reference}@{MADE.digest}", ignore, with_recipes=True)
    assert registry.seen.total() == requests + 3


async def test_an_image_with_a_corrupt_config_is_pulled_again(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path
) -> None:
    await store.pull(registry.reference, ignore)
    (tmp_path / "content" / MADE.id.removeprefix("sha256:")).write_bytes(b"damaged")

    assert (await ImageStore(tmp_path).pull(registry.reference, ignore)).id == MADE.id


@pytest.mark.parametrize("damaged", [b"damaged", layer_tar(entry("file", b"other"))], ids=["no archive", "another"])
async def test_a_damaged_archive_that_an_earlier_version_left_is_not_used(
    registry: FaultyRegistry, store: ImageStore, tmp_path: Path, damaged: bytes
) -> None:
    (tmp_path / "content" / LAYER.removeprefix("sha256:")).write_bytes(damaged)

    image = await store.pull(registry.reference, ignore)

    assert (image.layers[0] / "file").stat().st_size == 200_000


async def test_slow_layer_unpacking_does_not_exhaust_the_thread_pool(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_CONCURRENT_DOWNLOADS))
    may_go_on, all_extract, extracting = threading.Event(), asyncio.Event(), 0
    monkeypatch.setattr(StagedLayer, "extract", lambda *_: may_go_on.wait(TIMEOUT_SECONDS))
    monkeypatch.setattr(StagedLayer, "commit", lambda *_: None)

    def note(step: pb.PullProgress) -> None:
        nonlocal extracting
        extracting += step.status == "Extracting"
        if extracting == MAX_CONCURRENT_DOWNLOADS:
            all_extract.set()

    image = make_image(*(layer_tar(entry(f"of-{layer}")) for layer in range(MAX_CONCURRENT_DOWNLOADS)))
    async with faulty_registry(image) as registry, asyncio.TaskGroup() as tasks:
        tasks.create_task(store.pull(registry.reference, note))
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS / 2):
                await all_extract.wait()
                assert await asyncio.to_thread(lambda: "done") == "done"
        finally:
            may_go_on.set()


async def test_leftovers_of_a_killed_pull_are_cleared(tmp_path: Path) -> None:
    for name in ("content", "layers"):
        (tmp_path / name).mkdir()
    (tmp_path / "content/.new-x").write_bytes(b"half")
    (tmp_path / "layers/.new-x/deep").mkdir(parents=True)
    (tmp_path / "load-x").mkdir()

    ImageStore(tmp_path)

    assert kept(tmp_path) == []
    assert not (tmp_path / "load-x").exists()


@pytest.mark.parametrize(
    ("host", "plain"),
    [
        ("127.0.0.1:5000", True),
        ("localhost", True),
        ("[::1]:5000", True),
        ("10.77.0.9:5000", True),
        ("registry.lab:5000", True),
        ("registry.lab:5001", False),
        ("10.78.0.9:5000", False),
        ("docker.io", False),
        ("127.0.0.1.example.com", False),
    ],
)
def test_plain_http_is_for_loopback_and_what_is_allowed(host: str, plain: bool) -> None:
    assert uses_plain_http(host, ["10.77.0.0/24", "registry.lab:5000"]) is plain
