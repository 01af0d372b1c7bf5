"""List the volumes' repositories in a backup target. Blocking. requests.py has the object stores' protocols."""

import time
from collections.abc import Mapping
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Final, NamedTuple
from urllib import request as urllib_request

from pyswarm.common.concurrency.retry import TRANSIENT_STATUSES, retry_delay_seconds
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.restic.failures import StoreUnreachable
from pyswarm.common.restic.repository import (
    CLUSTER_REPOSITORY,
    VOLUMES_DIRECTORY,
    check_credentials,
    check_target_url,
)
from pyswarm.common.stored_paths import is_directory
from pyswarm.manager.features.backups.object_stores.requests import (
    ListRequest,
    error_field,
    is_plain_word,
    list_page,
    list_request,
)
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, SwarmError

TIMEOUT_SECONDS: Final = 30.0
_PAGES_MAX: Final = 100
_PAGE_BYTES_MAX: Final = 8 << 20


class _Response(NamedTuple):
    status: int
    body: bytes
    region: str


def list_volume_directories(url: str, credentials: Mapping[str, str]) -> list[str]:
    """Return the names in the target's directory `volumes`. Raises a SwarmError with a remedy."""
    check_target_url(url)
    check_credentials(url, credentials)
    return sorted(_list_directory(url) if url.startswith("/") else _list_store(url, credentials))


def _list_directory(url: str) -> list[str]:
    remedy = "Mount the target's directory at the same path on every node, also on the managers."
    try:
        if not is_directory(Path(url, CLUSTER_REPOSITORY)):
            raise FailedPrecondition(f"the leader does not see the backup target {url}", remedy=remedy)
        directory = Path(url, VOLUMES_DIRECTORY)
        return [entry.name for entry in directory.iterdir() if is_directory(entry)] if is_directory(directory) else []
    except OSError as error:
        raise FailedPrecondition(f"the leader failed to list {url}: {error.strerror}", remedy=remedy) from error


def _list_store(url: str, credentials: Mapping[str, str]) -> list[str]:
    location, names, marker, region = f"{url.rstrip('/')}/{VOLUMES_DIRECTORY}", [], "", ""
    for _ in range(_PAGES_MAX):
        response = _get(url, list_request(location, credentials, marker=marker, region=region, now=time.time()))
        if response.status != HTTPStatus.OK and response.region and not region:
            region = response.region
            continue
        if response.status != HTTPStatus.OK or (page := list_page(response.body)) is None:
            raise _listing_error(url, response)
        names += page.names
        if not (marker := page.marker):
            return names
    raise FailedPrecondition(
        f"the list of volumes in {url} has more than {_PAGES_MAX} pages",
        remedy="Delete the repositories that are no longer needed, with the store's own tools.",
    )


def _get(url: str, request: ListRequest, attempt: int = 0) -> _Response:
    # Without urllib's default handlers, an error is a response, and a redirect cannot take the credentials elsewhere.
    opener = urllib_request.OpenerDirector()
    opener.add_handler(urllib_request.ProxyHandler())
    opener.add_handler(urllib_request.HTTPHandler())
    opener.add_handler(urllib_request.HTTPSHandler(context=client_tls_context()))
    try:
        message = urllib_request.Request(request.url, headers=dict(request.headers))
        with opener.open(message, timeout=TIMEOUT_SECONDS) as response:
            body, region = response.read(_PAGE_BYTES_MAX), response.headers.get("x-amz-bucket-region", "")
    except (OSError, HTTPException, ValueError) as error:
        # The text of an HTTPException or ValueError can quote the URL, which may contain a SAS token.
        cause = error if isinstance(error, OSError) else type(error).__name__
        raise StoreUnreachable(
            f"the backup target {url} does not respond: {cause}",
            remedy="Check the URL, that the store is running, and that the managers can reach it. Then try again.",
        ) from None
    if (seconds := retry_delay_seconds(response.status, response.headers, attempt=attempt)) is not None:
        time.sleep(seconds)
        return _get(url, request, attempt + 1)
    return _Response(response.status, body, region if is_plain_word(region) else error_field(body, "Region"))


def _listing_error(url: str, response: _Response) -> SwarmError:
    status = f"HTTP {response.status} {error_field(response.body, 'Code')}".strip()
    if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return PermissionDenied(
            f"listing {url} was denied access: {status}",
            remedy="Check the target's credentials and permissions: they must allow list. Check the leader's clock.",
        )
    if response.status in TRANSIENT_STATUSES:
        return StoreUnreachable(
            f"the backup target {url} did not list its volumes: {status}", remedy="Try again later."
        )
    return FailedPrecondition(
        f"the backup target {url} did not list its volumes: {status}",
        remedy="Check the URL. If an S3 store needs a region, set AWS_DEFAULT_REGION in the target's credentials.",
    )
