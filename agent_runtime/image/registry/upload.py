"""Upload blobs and manifests to a repository: the write half of the distribution protocol."""

import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import suppress
from urllib.parse import quote

from pyswarm.agent_runtime.image.manifest import digest_of
from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.common.concurrency.retry import ONCE, TRANSFER, Cause, Retries
from pyswarm.proto.errors import NotFound, SwarmError, Unavailable

_OCTET_STREAM = {"Content-Type": "application/octet-stream"}


class Upload:
    def __init__(self, registry: Registry, repository: str) -> None:
        self._registry = registry
        self._repository = repository

    async def has(self, digest: str) -> bool:
        """Whether the repository has a blob. Raises PermissionDenied, Unavailable."""
        try:
            # Registries that store blobs elsewhere redirect there, which implies that the blob exists.
            async with self._registry.request(
                "HEAD",
                f"{self._repository}/blobs/{digest}",
                _describe(digest),
                Retries(TRANSFER),
                ok_statuses=(200, 302, 303, 307, 308),
            ):
                return True
        except NotFound:
            return False

    async def mount(self, digest: str, repository: str) -> bool:
        """Mount a blob from another repository. Return False if it is missing there or the registry declines."""
        location = f"{self._repository}/blobs/uploads/?mount={quote(digest)}&from={quote(repository, safe='')}"
        async with self._registry.request(
            "POST", location, _describe(digest), Retries(TRANSFER), ok_statuses=(201, 202)
        ) as response:
            mounted, upload_url = response.status == 201, response.headers.get("Location", "")
        if not mounted and upload_url:
            await self._cancel(upload_url)
        return mounted

    async def blob(self, body: Callable[[], AsyncIterator[bytes]], digest: Callable[[], str], subject: str) -> None:
        """Upload a blob. `digest` is called after everything is sent. A broken upload restarts from the beginning.

        Raises PermissionDenied, Unavailable, and what `body` raises.
        """
        retries, failures = Retries(TRANSFER), list[SwarmError]()
        bodies: list[AsyncGenerator[bytes, None]] = []

        async def checked_body() -> AsyncGenerator[bytes, None]:
            # The HTTP client would only report that the body ended early.
            try:
                async for chunk in body():
                    yield chunk
            except SwarmError as error:
                failures.append(error)
                raise

        def open_body() -> AsyncIterator[bytes]:
            bodies.append(checked_body())
            return bodies[-1]

        while True:
            start_url = f"{self._repository}/blobs/uploads/"
            async with self._registry.request("POST", start_url, subject, retries, ok_statuses=(202,)) as response:
                location = response.headers["Location"]
            in_place = _RateLimitRetries()
            try:
                async with self._registry.request(
                    "PATCH",
                    location,
                    subject,
                    in_place,
                    headers=_OCTET_STREAM,
                    body=open_body,
                    ok_statuses=(202, 204),
                ) as response:
                    location = response.headers.get("Location", location)
                finish_url = f"{location}{'&' if '?' in location else '?'}digest={quote(digest())}"
                async with self._registry.request(
                    "PUT", finish_url, subject, in_place, headers=_OCTET_STREAM, ok_statuses=(201, 204)
                ):
                    return
            except (NotFound, Unavailable) as error:  # an unknown upload may already have completed
                if failures:
                    raise failures[0] from error
                await retries.wait_or_raise(error, in_place.cause)
            finally:
                # aiohttp closes no body. It cancels one that it is waiting for.
                while bodies:
                    if inspect.isasyncgen(unsent := bodies.pop()) and not unsent.ag_running:
                        await unsent.aclose()

    async def small_blob(self, data: bytes) -> None:
        """Upload a blob if the repository lacks it."""

        async def body() -> AsyncIterator[bytes]:
            yield data

        digest = digest_of(data)
        if not await self.has(digest):
            await self.blob(body, lambda: digest, _describe(digest))

    async def manifest(self, data: bytes, media_type: str, tag: str) -> None:
        """Upload a manifest under a tag. All blobs that it references must already exist."""
        location, headers = f"{self._repository}/manifests/{tag}", {"Content-Type": media_type}
        async with self._registry.request(
            "PUT", location, f"the manifest of {self._repository}:{tag}", Retries(TRANSFER),
            headers=headers, body=lambda: data, ok_statuses=(200, 201, 202),
        ):  # fmt: skip
            return

    async def _cancel(self, location: str) -> None:
        """Cancel an upload that is not needed. Registries would otherwise keep it for days."""
        with suppress(NotFound, Unavailable):
            async with self._registry.request(
                "DELETE", location, "an upload", Retries(ONCE), ok_statuses=(200, 202, 204)
            ):
                return


class _RateLimitRetries(Retries):
    """After any other failure it is unknown how much arrived, so the request must not go to the same location again."""

    def __init__(self) -> None:
        super().__init__(TRANSFER)
        self.cause = Cause.OTHER
        """The cause of the failure that was left to the caller."""

    async def wait_or_raise(self, error: SwarmError, cause: Cause = Cause.OUTAGE) -> None:
        if cause is not Cause.RATE_LIMIT:
            self.cause = cause
            raise error
        await super().wait_or_raise(error, cause)


def _describe(digest: str) -> str:
    return f"blob {digest[:19]}…"
