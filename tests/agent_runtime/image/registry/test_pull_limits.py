"""Docker Hub counts each GET of a manifest as a pull: how few are made, and what the user reads at the limit."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image, make_index

from pyswarm.agent_runtime.image.manifest import this_architecture
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.registry.logins import Login
from pyswarm.agent_runtime.image.registry.manifest_cache import ENTRIES_MAX, ENTRY_BYTES_MAX, ManifestCache
from pyswarm.agent_runtime.image.registry.rate_limit import rate_limit_error
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import PermissionDenied, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

IMAGE, NEWER = (make_image(layer_tar(entry("file", content))) for content in (b"first", b"newer"))
INDEX = make_index((this_architecture(), IMAGE))
USED_UP = {
    "RateLimit-Limit": "100;w=21600",
    "RateLimit-Remaining": "0;w=21600",
    "Docker-RateLimit-Source": "192.0.2.1",
}


@pytest.fixture
async def registry(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FaultyRegistry]:
    monkeypatch.setattr(retry, "RETRY", Backoff(first_seconds=0.001, cap_seconds=0.01))
    async with faulty_registry(IMAGE) as running:
        yield running


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


@pytest.mark.parametrize("index", [b"", INDEX], ids=["manifest", "index"])
@pytest.mark.kernel
async def test_an_unchanged_tag_costs_no_get(registry: FaultyRegistry, tmp_path: Path, index: bytes) -> None:
    registry.tagged, registry.token = index, "abc"
    digest, store = digest_of(index or IMAGE.manifest), ImageStore(tmp_path)
    assert await store.resolve_digest(registry.reference) == digest
    assert registry.manifest_gets == 0
    await store.pull(registry.reference, ignore)
    assert registry.manifest_gets == (2 if index else 1)

    registry.manifest_gets, restarted = 0, ImageStore(tmp_path)
    assert (await restarted.pull(registry.reference, ignore)).id == IMAGE.id
    assert (await restarted.pull(f"{registry.reference}@{digest}", ignore)).id == IMAGE.id
    assert registry.manifest_gets == 0

    registry.image, registry.tagged = NEWER, b""
    assert await restarted.resolve_digest(registry.reference) == NEWER.digest
    assert (await restarted.pull(registry.reference, ignore)).id == NEWER.id
    assert registry.manifest_gets == 1


@pytest.mark.parametrize("pin", ["", f"@{digest_of(INDEX)}"], ids=["tag", "digest"])
@pytest.mark.kernel
async def test_a_pull_reuses_the_manifests_of_a_deploys_lookups(
    registry: FaultyRegistry, tmp_path: Path, pin: str
) -> None:
    registry.tagged, store = INDEX, ImageStore(tmp_path)
    index = await store.describe_remote(registry.reference + pin, pb.RegistryLogin())
    await store.describe_remote(f"{registry.reference}@{index.manifest_digest}", pb.RegistryLogin())
    assert (await store.pull(registry.reference + pin, ignore)).id == IMAGE.id
    assert registry.manifest_gets == 2


async def test_a_cached_manifest_is_only_for_those_who_may_read_it(registry: FaultyRegistry) -> None:
    registry.login, web = "bWU6c2VjcmV0", HttpTransport(RegistrySettings())
    async with Registry(parse_reference(registry.reference), web, login=Login(registry.login)) as owner:
        await owner.manifest(IMAGE.digest)
    async with Registry(parse_reference(registry.reference), web) as anonymous:
        with pytest.raises(PermissionDenied):
            await anonymous.manifest(IMAGE.digest)


def test_the_manifest_cache_is_bounded_and_separates_repositories() -> None:
    cache = ManifestCache()
    manifests = [*(b"%d" % number for number in range(ENTRIES_MAX + 1)), bytes(ENTRY_BYTES_MAX + 1)]
    for manifest in manifests:
        cache.add("web", manifest)
    assert [cache.get("web", digest_of(manifest)) for manifest in manifests] == [None, *manifests[1:-1], None]
    assert cache.get("other", digest_of(manifests[1])) is None


async def test_dockers_cli_costs_one_get_for_each_version_of_a_tag(registry: FaultyRegistry, tmp_path: Path) -> None:
    """It resolves a service's image with `GET /distribution/NAME/json`."""
    store = ImageStore(tmp_path)
    for image in (IMAGE, IMAGE, NEWER, NEWER):
        registry.image = image
        assert (await store.describe_remote(registry.reference, pb.RegistryLogin())).digest == image.digest
    assert registry.manifest_gets == 2


@pytest.mark.parametrize(("fault", "value"), [("sends_digests", False), ("head_status", 405), ("head_status", 404)])
@pytest.mark.kernel
async def test_a_get_follows_when_a_head_gives_no_digest(
    registry: FaultyRegistry, tmp_path: Path, fault: str, value: object
) -> None:
    setattr(registry, fault, value)
    store = ImageStore(tmp_path)
    assert await store.resolve_digest(registry.reference) == IMAGE.digest
    assert (await store.pull(registry.reference, ignore)).id == IMAGE.id
    assert registry.manifest_gets == 2


@pytest.mark.parametrize("more", [{}, {"Retry-After": "3600"}], ids=str)
async def test_a_used_up_limit_is_named_at_once(registry: FaultyRegistry, tmp_path: Path, more: dict[str, str]) -> None:
    registry.rate_limit = USED_UP | more
    with pytest.raises(Unavailable, match=r"100 requests in 6 hours for 192.0.2.1: You have reached") as raised:
        await ImageStore(tmp_path).pull(registry.reference, ignore)
    assert f"pyswarm login {registry.host}" in raised.value.remedy
    assert registry.seen[429, "/v2/web/manifests/1"] == 1


@pytest.mark.parametrize("headers", [{}, {"Retry-After": "0"}], ids=str)
async def test_a_brief_overload_is_retried_but_not_forever(
    registry: FaultyRegistry, tmp_path: Path, headers: dict[str, str]
) -> None:
    registry.rate_limit = headers
    with pytest.raises(Unavailable, match=r"^toomanyrequests: "):
        await ImageStore(tmp_path).pull(registry.reference, ignore)
    assert registry.seen[429, "/v2/web/manifests/1"] == retry.TRANSFER.attempts


def test_the_remedy_at_docker_hub_is_a_login_or_a_mirror() -> None:
    assert str(rate_limit_error("docker.io", USED_UP, "", has_login=False)) == (
        "toomanyrequests: too many requests to docker.io, which allows 100 pulls in 6 hours for 192.0.2.1\n"
        "Log in for a higher limit (`pyswarm login docker.io`, with --cluster for services), "
        "or list a pull-through cache under registry-mirrors in config.toml."
    )
    assert str(rate_limit_error("docker.io", {"RateLimit-Limit": "many"}, "", has_login=True)) == (
        "toomanyrequests: too many requests to docker.io\n"
        "Try again later, or list a pull-through cache under registry-mirrors in config.toml."
    )
