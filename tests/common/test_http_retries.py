"""Downloads and listings outlast a server's brief refusals."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import test_utils, web
from lib.images.awkward_registry import add_cookie_and_compression

from pyswarm.agent_runtime.builder.files.download import download as download_for_build
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.common.concurrency.retry import retry_delay_seconds
from pyswarm.deploy.machines.download import download as download_package
from pyswarm.manager.features.backups.object_stores.listing import list_volume_directories
from pyswarm.proto.errors import Unavailable

BODY = b"<ListBucketResult></ListBucketResult>"


@pytest.fixture
async def url(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """A server that refuses twice, and always for the path /busy."""
    monkeypatch.setenv("no_proxy", "*")
    statuses = iter((429, 503, 200))

    async def answer(request: web.Request) -> web.Response:
        status = 429 if request.path == "/busy" else next(statuses)
        response = web.json_response(body=BODY, status=status, headers={"Retry-After": "0"})
        add_cookie_and_compression(request, response)
        return response

    async with test_utils.RawTestServer(answer) as server:
        yield f"http://127.0.0.1:{server.port}"


@pytest.mark.parametrize(
    ("status", "retry_after", "attempt", "seconds"),
    [
        (503, "", 0, 0.5),
        (503, "", 4, 8),
        (503, "", 5, None),
        (429, "7", 0, 7),
        (429, "16", 0, None),
        (404, "1", 0, None),
    ],
)
def test_only_transient_refusals_are_retried(
    status: int, retry_after: str, attempt: int, seconds: float | None
) -> None:
    assert retry_delay_seconds(status, {"Retry-After": retry_after}, attempt=attempt) == seconds


async def test_a_builds_download_is_retried_but_not_forever(url: str, tmp_path: Path) -> None:
    transport = HttpTransport(RegistrySettings())
    await download_for_build(transport, url, tmp_path / "file", tmp_path / "etag")
    assert (tmp_path / "file").read_bytes() == BODY
    with pytest.raises(Unavailable, match="HTTP 429"):
        await download_for_build(transport, f"{url}/busy", tmp_path / "file", tmp_path / "etag")


async def test_a_packages_download_is_retried(url: str, tmp_path: Path) -> None:
    await asyncio.to_thread(download_package, url, tmp_path / "file")
    assert (tmp_path / "file").read_bytes() == BODY


async def test_an_object_stores_listing_is_retried(url: str) -> None:
    credentials = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
    assert await asyncio.to_thread(list_volume_directories, f"s3:{url}/bucket", credentials) == []
