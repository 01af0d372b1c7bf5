"""How long requests are retried: transfers for a minute, lookups and unreachable registries for seconds."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import digest_of, entry, layer_tar, make_image
from lib.sim.virtual_time import on_a_virtual_clock
from lib.util.ports import free_port

from pyswarm.agent_runtime.image.manifest import read_manifest
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency import retry
from pyswarm.common.concurrency.retry import BRIEF, LOOKUP, TRANSFER, Budget, Cause, Retries
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import SwarmError, Unavailable

IMAGE = make_image(layer_tar(entry("file", b"content")))
LAYER = read_manifest(IMAGE.manifest, "web").layers[0]


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Records each backoff instead of waiting."""
    attempts: list[int] = []

    class Recording(Backoff):
        def delay_seconds(self, attempt: int, jitter: float) -> float:
            attempts.append(attempt)
            return 0.0

    monkeypatch.setattr(retry, "RETRY", Recording(0, 0))
    return attempts


@pytest.fixture
async def registry(delays: list[int]) -> AsyncIterator[FaultyRegistry]:
    async with faulty_registry(IMAGE) as running:
        yield running


def client_of(reference: str) -> Registry:
    return Registry(parse_reference(reference), HttpTransport(RegistrySettings()))


@pytest.mark.parametrize(
    ("budget", "cause", "seconds_min", "seconds_max"),
    [(TRANSFER, Cause.OUTAGE, 55, 60), (TRANSFER, Cause.OTHER, 1, 3), (LOOKUP, Cause.RATE_LIMIT, 1, 5)],
)
@on_a_virtual_clock
async def test_retries_last_as_long_as_documented(
    budget: Budget, cause: Cause, seconds_min: int, seconds_max: int
) -> None:
    now, request = asyncio.get_running_loop().time, Retries(budget)

    async def fail_forever() -> None:
        while True:
            await request.wait_or_raise(Unavailable("status 503"), cause)

    started_at = now()
    with pytest.raises(Unavailable):
        await fail_forever()
    assert seconds_min <= now() - started_at <= seconds_max


async def test_a_layer_resumes_after_an_outage_in_which_the_token_expired(registry: FaultyRegistry) -> None:
    registry.token, registry.cut_blobs = "abc", 1
    async with client_of(registry.reference) as client:
        chunks = client.blob(LAYER)
        first = await anext(chunks)
        registry.failures, registry.token = 15, "def"
        assert digest_of(b"".join([first, *[chunk async for chunk in chunks]])) == LAYER.digest


async def test_a_refused_connection_is_an_outage_only_if_the_registry_has_answered(delays: list[int]) -> None:
    async with client_of(f"127.0.0.1:{free_port()}/web:1") as client:
        with pytest.raises(Unavailable, match="connection refused"):
            await client.manifest("1")
    assert len(delays) == BRIEF.attempts

    async with faulty_registry(IMAGE) as registry, client_of(registry.reference) as client:
        await client.manifest("1")
    async with client:
        with pytest.raises(Unavailable, match="connection refused"):
            await anext(client.blob(LAYER))
    assert len(delays) == BRIEF.attempts + TRANSFER.attempts


@pytest.mark.parametrize(("password", "cause"), [("secret", "403"), ("secret/1", "HTTPS_PROXY is not a valid URL")])
@pytest.mark.usefixtures("delays")
async def test_a_proxys_password_is_not_shown(tmp_path: Path, password: str, cause: str) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1") as proxy:
        environment = {"HTTPS_PROXY": f"http://me:{password}@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"}
        with pytest.raises(SwarmError, match=cause) as raised:
            await ImageStore(tmp_path, RegistrySettings(environment=environment)).resolve_digest("registry.test/web:1")
    assert "secret" not in str(raised.value)


async def test_a_lookup_gives_up_early(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.failures = 1000
    with pytest.raises(Unavailable, match="503"):
        await ImageStore(tmp_path).resolve_digest(registry.reference)
    assert registry.seen.total() == LOOKUP.attempts


async def test_a_lookup_does_not_wait_with_a_rate_limited_pull(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.busy_seconds, store, is_waiting = 200, ImageStore(tmp_path), asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        pull = store.pull(registry.reference, lambda step: is_waiting.set() if "Waiting" in step.status else None)
        pulling = tasks.create_task(pull)
        await is_waiting.wait()
        with pytest.raises(Unavailable, match=r"too many requests .*; retry in \d+ s"):
            await store.resolve_digest(registry.reference)
        pulling.cancel()
    assert registry.hasty == 0


async def test_a_token_servers_retry_after_is_honoured(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.token, registry.token_failures, registry.token_retry_after = "abc", 1, "30"
    with pytest.raises(Unavailable, match="503 for a token; retry in 30 s"):
        await ImageStore(tmp_path).resolve_digest(registry.reference)
