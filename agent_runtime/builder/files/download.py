"""HTTP downloads for builds, with the node's network, proxies and certificates. Unchanged files are not refetched."""

import asyncio
import itertools
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

import aiohttp
from yarl import URL

from pyswarm.agent_runtime.builder.files.address_guard import check_connection
from pyswarm.agent_runtime.image.layers.tar_reader import STREAM_BYTES_MAX
from pyswarm.agent_runtime.image.registry.transport import STALL_SECONDS, HttpTransport
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.common.concurrency.retry import TRANSIENT_STATUSES, retry_delay_seconds
from pyswarm.common.dockerfile.urls import without_login
from pyswarm.proto.errors import InvalidArgument, NotFound, Unavailable

_CHUNK_BYTES = 1 << 20


async def download(web: HttpTransport, address: str, file: Path, etag_file: Path, *, is_confined: bool = False) -> None:
    """Download a URL to `file`, with mode 0600. `etag_file` stores its ETag. Raises NotFound, Unavailable, OSError."""
    safe_url, headers = without_login(address), dict[str, str]()
    if file.exists() and etag_file.exists():
        headers["If-None-Match"] = etag_file.read_text()
    try:
        async with (
            web.session(check_connection if is_confined else None) as session,
            _get(web, session, str(URL(address)), headers) as response,
        ):
            if response.status == 304 and "If-None-Match" in headers:
                return
            if response.status != 200:
                error_type = (
                    Unavailable if response.status >= 500 or response.status in TRANSIENT_STATUSES else NotFound
                )
                raise error_type(
                    f"failed to download {safe_url}: HTTP {response.status} {response.reason}",
                    remedy="Try the address with curl.",
                )
            etag_file.unlink(missing_ok=True)
            file.unlink(missing_ok=True)
            try:
                await spool(_chunks(response), file, syncs=True)
            except BaseException:
                file.unlink(missing_ok=True)
                raise
            mtime = 0.0
            with suppress(ValueError, OverflowError):
                mtime = parsedate_to_datetime(response.headers.get("Last-Modified", "")).timestamp()
            os.utime(file, (mtime, mtime))
            if (etag := response.headers.get("ETag", "")).isascii() and etag:
                etag_file.write_text(etag)
    except (aiohttp.ClientError, TimeoutError, ValueError) as error:
        reason = str(error).replace(address, safe_url) or "timed out"
        raise Unavailable(
            f"cannot fetch {safe_url}: {reason}", remedy="Try the address with curl on this node."
        ) from error


@asynccontextmanager
async def _get(
    web: HttpTransport, session: aiohttp.ClientSession, url: str, headers: dict[str, str]
) -> AsyncIterator[aiohttp.ClientResponse]:
    for attempt in itertools.count():
        async with web.request(session, "GET", url, headers=headers) as response:
            if (seconds := retry_delay_seconds(response.status, response.headers, attempt=attempt)) is None:
                yield response
                return
        await asyncio.sleep(seconds)


async def _chunks(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    while True:
        async with asyncio.timeout(STALL_SECONDS):
            chunk = await response.content.read(_CHUNK_BYTES)
        if not chunk:
            return
        yield chunk


async def spool(chunks: AsyncIterator[bytes], file: Path, *, syncs: bool = False) -> int:
    """Write a stream to a new file with mode 0600 and return its size. Raises OSError, InvalidArgument."""
    size = 0
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as out:
        async for chunk in chunks:
            size += len(chunk)
            if size > STREAM_BYTES_MAX:
                raise InvalidArgument(
                    f"the input is larger than {STREAM_BYTES_MAX >> 30} GiB",
                    remedy="Use a smaller input: a layer cannot be that large.",
                )
            await run_to_completion(partial(out.write, chunk), takes_long=True)
        out.flush()
        if syncs:
            await run_to_completion(partial(os.fsync, out.fileno()), takes_long=True)
    return size
