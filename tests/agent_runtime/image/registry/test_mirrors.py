"""Mirrors of Docker Hub. A registry on loopback stands in for Docker Hub in every test."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image, push
from lib.images.registry import LOGIN, docker_registry
from lib.images.stalling_server import raw_server
from lib.util.ports import free_port
from lib.util.timeouts import eventually

from pyswarm.agent_runtime.image.registry import client, mirrors
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.proto.errors import PermissionDenied, Reason
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

IMAGE = make_image(layer_tar(entry("file", random.Random(0).randbytes(10_000))))
LAYER = digest_of(IMAGE.layers[0])
MIRROR_LOGIN = "bWlycm9yOm9ubHk="


@pytest.fixture(autouse=True)
async def hub(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FaultyRegistry]:
    monkeypatch.setattr(retry, "RETRY", Backoff(first_seconds=0.001, cap_seconds=0.01))
    async with faulty_registry(IMAGE) as running:
        monkeypatch.setattr(client, "HUB_HOST", running.host)
        yield running


@pytest.fixture
async def mirror() -> AsyncIterator[FaultyRegistry]:
    async with faulty_registry(IMAGE) as running:
        yield running


def store_with(folder: Path, *hosts: str) -> ImageStore:
    urls = [f"http://{host}/" for host in hosts]
    return ImageStore(folder / "store", RegistrySettings(environment={}, logins=folder / "logins", mirrors=urls))


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


@pytest.mark.long
async def test_a_real_pull_through_cache_stands_in_for_docker_hub(tmp_path: Path, hub: FaultyRegistry) -> None:
    with docker_registry() as upstream, docker_registry(mirror_of=upstream.url) as cache:
        push(upstream.url, "library/web", "1", IMAGE)
        store = store_with(tmp_path, cache.host)

        assert await store.resolve_digest("web:1") == IMAGE.digest
        assert (await store.describe_remote("web:1", pb.RegistryLogin())).platforms == ["linux/amd64"]
        assert await store.remote_tags("web", pb.RegistryLogin()) == ["1"]
        pulled = await store.pull("web:1", ignore)
        await store.check_in_registry(f"web@{IMAGE.digest}")

        assert (pulled.id, pulled.references) == (IMAGE.id, ("docker.io/library/web:1",))
        assert list(cache.storage.rglob(IMAGE.digest.removeprefix("sha256:"))), "the cache has stored the manifest"
        assert hub.seen.total() == 0
        assert (await store.pull("web:not-in-the-cache", ignore)).id == IMAGE.id
        assert hub.seen.total() > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "value"),
    [("failures", 1000), ("login", LOGIN), ("corrupt", LAYER), ("busy_seconds", 200), ("tagged", b"<html>")],
)
async def test_docker_hub_is_asked_whatever_is_wrong_with_the_mirror(
    tmp_path: Path, hub: FaultyRegistry, mirror: FaultyRegistry, fault: str, value: object
) -> None:
    setattr(mirror, fault, value)

    assert (await store_with(tmp_path, mirror.host).pull("web:1", ignore)).id == IMAGE.id

    assert 1 <= mirror.seen.total() <= 4
    assert hub.seen[200, f"/v2/library/web/blobs/{LAYER}"] == 1


async def test_mirrors_are_tried_in_order_and_may_have_a_path(
    tmp_path: Path, hub: FaultyRegistry, mirror: FaultyRegistry
) -> None:
    await store_with(tmp_path, f"127.0.0.1:{free_port()}", f"{mirror.host}/cache", hub.host).pull("web:1", ignore)

    assert mirror.seen[200, f"/cache/v2/library/web/blobs/{LAYER}"] == 1
    assert hub.seen.total() == 0


async def test_other_registries_and_logins_do_not_use_a_mirror(
    tmp_path: Path, hub: FaultyRegistry, mirror: FaultyRegistry
) -> None:
    store = store_with(tmp_path, mirror.host)
    await store.pull(hub.reference, ignore)
    await store.check_login("docker.io", LOGIN)
    assert mirror.seen.total() == 0


@pytest.mark.long
async def test_a_push_does_not_use_a_mirror(
    tmp_path: Path, mirror: FaultyRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = store_with(tmp_path, mirror.host)
    await store.pull("web:1", ignore)
    requests = mirror.seen.total()
    with docker_registry() as real_hub:
        monkeypatch.setattr(client, "HUB_HOST", real_hub.host)
        (pushed,) = await store.push("web:1", lambda _: None)
        assert await store.resolve_digest(f"{real_hub.host}/library/web:1") == pushed.digest
    assert mirror.seen.total() == requests


@pytest.mark.parametrize("callers", [None, pb.RegistryLogin(password=LOGIN)], ids=["the node's", "the caller's"])
async def test_each_host_gets_only_its_own_login(
    tmp_path: Path, hub: FaultyRegistry, mirror: FaultyRegistry, callers: pb.RegistryLogin | None
) -> None:
    hub.login, mirror.login, mirror.corrupt = LOGIN, MIRROR_LOGIN, LAYER
    auths = {} if callers else {"https://index.docker.io/v1/": {"auth": LOGIN}}
    (tmp_path / "logins").write_text(json.dumps({"auths": auths}))
    await store_with(tmp_path, mirror.host).resolve_digest("web:1", callers)
    assert mirror.authorizations == set()

    (tmp_path / "logins").write_text(json.dumps({"auths": {**auths, mirror.host: {"auth": MIRROR_LOGIN}}}))
    await store_with(tmp_path, mirror.host).pull("web:1", ignore, login=callers)
    assert (mirror.authorizations, hub.authorizations) == ({f"Basic {MIRROR_LOGIN}"}, {f"Basic {LOGIN}"})


async def test_the_error_is_docker_hubs_and_names_the_mirrors(tmp_path: Path, hub: FaultyRegistry) -> None:
    hub.login, gone = LOGIN, f"127.0.0.1:{free_port()}"
    with pytest.raises(PermissionDenied, match=f"docker.io requires a login.*{gone}.*connection refused") as raised:
        await store_with(tmp_path, gone).pull("web:1", ignore)
    assert raised.value.reason == Reason.LOGIN_REQUIRED


async def test_a_mirror_that_does_not_answer_delays_one_lookup_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirrors, "LOOKUP_SECONDS", 0.1)
    monkeypatch.setattr(mirrors, "SLOW_SECONDS", 0.05)
    requests = []

    async def count(request: bytes, writer: asyncio.StreamWriter) -> None:
        requests.append(request)

    async with raw_server(count) as host:
        store = store_with(tmp_path, host)
        assert await store.resolve_digest("web:1") == IMAGE.digest
        await eventually(lambda: len(requests) == 1)
        assert (await store.pull("web:1", ignore)).id == IMAGE.id
    assert len(requests) == 1
