"""Registry client for the OCI distribution protocol, with the node's login or anonymously.

`upload.py` has the push half of the protocol, and `transport.py` the HTTP transport. Responses are only trusted once
verified by digest. Loopback addresses and those that the administrator allows use plain HTTP, or unverified HTTPS if
the registry insists on TLS; everything else uses HTTPS.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from types import MappingProxyType
from typing import Any
from urllib.parse import urlencode, urlsplit

import aiohttp
from yarl import URL

from pyswarm.agent_runtime.image.manifest import INDEX_TYPES, MANIFEST_TYPES, Descriptor, is_digest, read_json
from pyswarm.agent_runtime.image.registry import transport as web_module
from pyswarm.agent_runtime.image.registry.auth_challenges import Challenge, read_challenges
from pyswarm.agent_runtime.image.registry.logins import ANONYMOUS, Login
from pyswarm.agent_runtime.image.registry.mirrors import Mirror
from pyswarm.agent_runtime.image.registry.rate_limit import is_quota_exhausted, rate_limit_error
from pyswarm.agent_runtime.image.registry.transport import Body, HttpTransport, ResponseTimeout
from pyswarm.common.concurrency.retry import (
    BRIEF,
    LOOKUP,
    ONCE,
    TRANSFER,
    TRANSIENT_STATUSES,
    Cause,
    Retries,
    StatusCallback,
    ignore_status,
    retry_after_seconds,
)
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY, ImageReference
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied, Reason, SwarmError, Unavailable

HUB_HOST = "registry-1.docker.io"
ACCEPT = ", ".join((*MANIFEST_TYPES, *INDEX_TYPES))
MANIFEST_BYTES_MAX = 4 * 1024 * 1024
TOKEN_BYTES_MAX = 64 * 1024
REASON_BYTES_MAX = 16 * 1024
CHUNK_BYTES = 256 * 1024
_HEAD_STATUSES = (200, 400, 403, 404, 405, 406, 501)
"""After any of these errors a GET follows: not every registry supports HEAD, and only a body has the error's reason."""
_CLIENT_ID = "pyswarm"
"""The client_id sent to token servers."""


class Registry:
    """One repository of a registry, for one pull or push. Use as an async context manager."""

    def __init__(
        self,
        reference: ImageReference,
        web: HttpTransport,
        *,
        login: Login = ANONYMOUS,
        on_status: StatusCallback = ignore_status,
        pull_scopes: Sequence[str] = (),
        is_push: bool = False,
        is_lookup: bool = False,
        mirror: Mirror | None = None,
    ) -> None:
        """`on_status` receives status lines while a request waits. `pull_scopes` lists other repositories for which
        tokens must grant pull access. If a `mirror` is given, requests go to it instead of the registry, and `login` is
        for the mirror. A user waits for a lookup, so it is retried only for seconds.
        """
        self._reference = reference
        self._web = web
        self._is_push = is_push
        self._is_mirror = mirror is not None
        self._budget = BRIEF if self._is_mirror else LOOKUP if is_lookup else TRANSFER
        self._disconnect_cause = Cause.OTHER
        """What a failed connection counts as: an outage, once the registry has answered."""
        self._head_digests: dict[str, str] = {}
        self._name = reference.registry if mirror is None else mirror.host
        self._host = HUB_HOST if self._name == DEFAULT_REGISTRY else self._name
        self._may_require_tls = mirror is None and web.uses_plain_http(self._host)
        """Requests use plain HTTP, but the registry may turn out to require TLS."""
        self._probe_lock = asyncio.Lock()
        scheme = "http" if self._may_require_tls else "https"
        self._base = _normalized(f"{scheme}://{self._host}/v2" if mirror is None else mirror.api_root)
        self._login = login
        self._on_status = on_status
        self._pull_scopes = tuple(pull_scopes)
        self._authorization = f"Bearer {login.registry_token}" if login.registry_token else ""
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Registry:
        self._session = self._web.session()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    async def check_login(self) -> None:
        """Raise PermissionDenied if the registry rejects the login; also NotFound, Unavailable."""
        try:
            async with self.request("GET", "", "its API", self._retries()):
                return
        except PermissionDenied as error:
            raise PermissionDenied(
                f"registry {self._name} rejected the username and password",
                remedy="Check the credentials and log in again.",
            ) from error

    async def head_manifest(self, tag_or_digest: str) -> str:
        """Return a manifest's digest, or "" if a GET is needed. Docker Hub does not count a HEAD as a pull.

        Raises PermissionDenied, Unavailable.
        """
        path, subject = f"{self._reference.repository}/manifests/{tag_or_digest}", str(self._reference)
        async with self.request(
            "HEAD", path, subject, self._manifest_retries(), headers={"Accept": ACCEPT}, ok_statuses=_HEAD_STATUSES
        ) as response:
            digest = response.headers.get("Docker-Content-Digest", "")
            self._head_digests[tag_or_digest] = digest if response.status == 200 and is_digest(digest) else ""
            return self._head_digests[tag_or_digest]

    def _retries(self) -> Retries:
        return Retries(self._budget, self._on_status)

    def _manifest_retries(self) -> Retries:
        """A mirror gets one attempt: the next mirror or the registry itself is more likely to answer."""
        return Retries(ONCE) if self._is_mirror else self._retries()

    async def manifest(self, tag_or_digest: str) -> bytes:
        """Return a manifest's bytes, unverified. Raises NotFound, PermissionDenied, Unavailable."""
        digest = self._head_digests.get(tag_or_digest, tag_or_digest)
        cached = self._web.manifests.get(self._reference.name, digest)
        # A HEAD proves that this login may read the manifest.
        if cached and (tag_or_digest in self._head_digests or await self.head_manifest(digest)):
            return cached
        data = await self._get_manifest(tag_or_digest)
        self._web.manifests.add(self._reference.name, data)
        return data

    async def _get_manifest(self, tag_or_digest: str) -> bytes:
        retries, path = self._manifest_retries(), f"{self._reference.repository}/manifests/{tag_or_digest}"
        while True:
            async with self.request("GET", path, str(self._reference), retries, headers={"Accept": ACCEPT}) as response:
                try:
                    data = await _read(response, MANIFEST_BYTES_MAX)
                except (aiohttp.ClientError, TimeoutError) as error:
                    await retries.wait_or_raise(self._unreachable(error), _broken_body_cause(error))
                    continue
            if len(data) > MANIFEST_BYTES_MAX:
                raise Unavailable(
                    f"registry {self._name} sent a manifest of more than {MANIFEST_BYTES_MAX} bytes",
                    remedy="That is too large for a manifest: check that this address is a registry.",
                )
            return data

    async def check_manifest_exists(self, digest: str) -> None:
        """Raise NotFound, PermissionDenied or Unavailable unless the manifest exists. This does not count as a pull."""
        path = f"{self._reference.repository}/manifests/{digest}"
        async with self.request(
            "HEAD", path, str(self._reference), self._manifest_retries(), headers={"Accept": ACCEPT}
        ):
            return

    async def document(self, path: str, subject: str) -> tuple[dict[str, Any], bool]:
        """Return a JSON response, and whether more pages follow. Raises NotFound, PermissionDenied, Unavailable."""
        async with self.request("GET", path, subject, self._retries()) as response:
            try:
                return read_json(await _read(response, MANIFEST_BYTES_MAX), subject), "Link" in response.headers
            except (aiohttp.ClientError, TimeoutError) as error:
                raise self._unreachable(error) from error

    async def blob(self, descriptor: Descriptor) -> AsyncIterator[bytes]:
        """Yield a blob's bytes, unverified. A broken download is resumed where it stopped."""
        received, retries = 0, self._retries()
        path = f"{self._reference.repository}/blobs/{descriptor.digest}"
        subject = f"blob {descriptor.digest[:19]}… of {self._reference}"
        while True:
            headers = {"Range": f"bytes={received}-"} if received else {}
            async with self.request("GET", path, subject, retries, headers=headers) as response:
                # A registry without range support resends what was already received.
                to_skip = received if response.status != 206 else 0
                try:
                    async for chunk in _chunks(response):
                        new_data = chunk[to_skip:]
                        to_skip = max(0, to_skip - len(chunk))
                        if new_data:
                            received += len(new_data)
                            retries.note_progress(len(new_data))
                            yield new_data
                    if descriptor.size < 0 or received >= descriptor.size:
                        return
                    failure: Exception = aiohttp.ClientPayloadError(f"the response for {subject} ended early")
                except (aiohttp.ClientError, TimeoutError) as error:
                    failure = error
            await retries.wait_or_raise(self._unreachable(failure), _broken_body_cause(failure))

    @asynccontextmanager
    async def request(
        self,
        method: str,
        path: str,
        subject: str,
        retries: Retries,
        *,
        headers: Mapping[str, str] = MappingProxyType({}),
        body: Callable[[], Body] | None = None,
        ok_statuses: Sequence[int] = (200, 206),
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield a successful response, answering one authentication challenge and retrying transient failures.

        `path` is relative to the API root, or a URL that the registry returned. `body` creates the body for each
        attempt.
        """
        has_fresh_token = False
        while True:
            assert self._session is not None, "the registry is a context manager"
            address = str(URL(f"{self._base}/", encoded=True).join(URL(path, encoded=True)))
            may_require_tls = self._may_require_tls
            is_registry_url = address.startswith(f"{self._base}/")
            self._web.check_transport(URL(self._base), URL(address, encoded=True))
            await self._wait_for_rate_limit()
            has_response = False
            try:
                async with self._web.request(
                    self._session,
                    method,
                    address,
                    headers=headers,
                    authorization=self._authorization if is_registry_url else "",
                    data=body() if body is not None else None,
                    is_metadata=method in ("GET", "HEAD") and "/blobs/" not in path,
                ) as response:
                    has_response = True
                    if may_require_tls and _asks_for_tls(response, address) and await self._switch_to_tls():
                        continue
                    self._may_require_tls = False
                    if response.status in ok_statuses:
                        self._disconnect_cause = Cause.OUTAGE
                        yield response
                        return
                    failure = await self._error_for(response, subject, is_manifest="/manifests/" in path)
                    # Tokens live for minutes, pulls may take longer: each request may fetch a new one.
                    # A challenge from another host, such as a blob store, must not be answered with the login.
                    is_challenge = response.status == 401 and response.url.origin() == URL(self._base).origin()
                    if is_challenge and not has_fresh_token:
                        challenges = read_challenges(response.headers.getall("WWW-Authenticate", ()))
                        self._authorization, has_fresh_token = await self._authorize(challenges), True
                        continue
                    await self._wait_after_refusal(response, failure, retries)
            except (aiohttp.ClientConnectorDNSError, ResponseTimeout) as error:
                raise self._unreachable(error) from error
            except aiohttp.ClientConnectorCertificateError as error:
                raise Unavailable(
                    f"the certificate of registry {self._name} is not trusted: {error.certificate_error}",
                    remedy=f"Put its CA certificate into /etc/pyswarm/certs.d/{self._name}/ca.crt on each node.",
                    reason=Reason.UNTRUSTED_CERTIFICATE,
                ) from error
            except (aiohttp.ClientError, TimeoutError) as error:
                if has_response:
                    raise  # the error belongs to the caller that reads the response
                if may_require_tls and not isinstance(error, TimeoutError) and await self._switch_to_tls():
                    continue
                await retries.wait_or_raise(self._unreachable(error), self._disconnect_cause)
            has_fresh_token = False  # it may expire during the wait

    async def _switch_to_tls(self) -> bool:
        """Switch to HTTPS if the registry supports it, and return whether it does. Probes only once."""
        assert self._session is not None, "the registry is a context manager"
        async with self._probe_lock:
            if self._may_require_tls and await self._web.speaks_tls(self._session, self._host):
                self._base = _normalized(f"https://{self._host}/v2")
            self._may_require_tls = False
        return self._base.startswith("https://")

    async def _wait_after_refusal(
        self, response: aiohttp.ClientResponse, failure: SwarmError, retries: Retries
    ) -> None:
        """Wait for the next attempt, or raise `failure` if none would help.

        After a Retry-After, all requests from this node to the registry wait until then.
        """
        seconds, is_rate_limit = retry_after_seconds(response.headers), response.status == 429
        if response.status not in TRANSIENT_STATUSES or (self._is_mirror and seconds):
            raise failure
        self._disconnect_cause = Cause.OUTAGE
        if seconds:
            if not retries.may_wait(seconds):
                failure.message += f"; retry in {seconds:.0f} s"
                raise failure
            self._web.rate_limits.block(self._host, seconds)
            await self._wait_for_rate_limit()
        elif is_rate_limit and is_quota_exhausted(response.headers):
            raise failure
        else:
            await retries.wait_or_raise(failure, Cause.RATE_LIMIT if is_rate_limit else Cause.OUTAGE)

    async def _wait_for_rate_limit(self) -> None:
        if not self._is_mirror:
            await self._web.rate_limits.wait(self._host, self._on_status, seconds_max=self._budget.retry_after_seconds)

    async def _authorize(self, challenges: Sequence[Challenge]) -> str:
        """Return the Authorization header for the next request: a token, or the login itself."""
        can_use_basic_auth = self._login.password and any(item.scheme == "basic" for item in challenges)
        for challenge in challenges:
            realm = challenge.parameters.get("realm", "")
            if challenge.scheme != "bearer" or not realm.startswith(("http://", "https://")):
                continue
            try:
                return f"Bearer {await self._token(realm, challenge)}"
            except PermissionDenied:
                if not can_use_basic_auth:
                    raise
        if can_use_basic_auth:
            return f"Basic {self._login.password}"
        raise PermissionDenied(
            f"registry {self._name} requires a login: no basic auth credentials",
            remedy=self._login_remedy,
            reason=Reason.LOGIN_REQUIRED,
        )

    async def _token(self, realm: str, challenge: Challenge) -> str:
        assert self._session is not None, "the registry is a context manager"
        service, scope = (challenge.parameters.get(key, "") for key in ("service", "scope"))
        if self._reference.repository and not scope:
            scope = f"repository:{self._reference.repository}:pull"
        scopes = [item for item in (scope, *(f"repository:{name}:pull" for name in self._pull_scopes)) if item]
        method, address, form, authorization = "GET", realm, None, ""
        if self._login.identity_token:
            # OAuth2, as Docker's registry documents it: a user who logged in through a browser has no password.
            method, form = "POST", {"grant_type": "refresh_token", "client_id": _CLIENT_ID, "service": service}
            form |= {"scope": " ".join(scopes), "refresh_token": self._login.identity_token}
        else:
            query = [("service", service)] * bool(service) + [("scope", item) for item in scopes]
            address += f"{'&' if urlsplit(realm).query else '?'}{urlencode(query)}"
            authorization = f"Basic {self._login.password}" if self._login.password else ""
        self._web.check_transport(URL(self._base), URL(realm, encoded=True))
        retries = self._manifest_retries()
        while True:
            try:
                async with self._web.request(
                    self._session, method, address, headers={}, authorization=authorization, data=form, is_metadata=True
                ) as response:
                    if response.status == 200:
                        data = await _read(response, TOKEN_BYTES_MAX)
                        break
                    await self._wait_after_refusal(response, await self._error_for(response, "a token"), retries)
            except ResponseTimeout as error:
                raise self._unreachable(error) from error
            except (aiohttp.ClientError, TimeoutError) as error:
                await retries.wait_or_raise(self._unreachable(error), self._disconnect_cause)
        document = read_json(data, f"the token of registry {self._name}")
        return str(document.get("token") or document.get("access_token") or "")

    @property
    def _login_remedy(self) -> str:
        return f"Log in with `pyswarm login {self._name}`; add --cluster for the tasks of services on all nodes."

    async def _error_for(
        self, response: aiohttp.ClientResponse, subject: str, *, is_manifest: bool = False
    ) -> NotFound | PermissionDenied | Unavailable:
        """Convert an error response. Scripts match Docker's phrases `manifest unknown` and `pull access denied`."""
        if response.status == 404:
            return NotFound(
                f"{subject} was not found in registry {self._name}" + (": manifest unknown" if is_manifest else ""),
                remedy="Check the name and the tag, and that the image was pushed.",
            )
        reason = await _reason(response)
        if response.status in (401, 403):
            login_problem = "not authorized for it" if self._login != ANONYMOUS else "missing"
            repository = ImageReference(self._reference.registry, self._reference.repository).familiar
            prefix = "" if self._is_push else f"pull access denied for {repository}: "
            return PermissionDenied(
                f"{prefix}registry {self._name} denied access to {subject}{reason}",
                remedy=f"The image may not exist, or the login is {login_problem}. {self._login_remedy}",
            )
        if response.status == 429:
            return rate_limit_error(self._name, response.headers, reason, has_login=self._login != ANONYMOUS)
        return Unavailable(
            f"registry {self._name} returned status {response.status} for {subject}{reason}", remedy="Try again later."
        )

    def _unreachable(self, error: BaseException) -> Unavailable:
        reason = str(error) or ("the response stalled" if isinstance(error, TimeoutError) else type(error).__name__)
        code = ""
        if isinstance(error, aiohttp.ClientConnectorDNSError):
            reason, code = error.os_error.strerror or reason, Reason.HOST_NOT_FOUND
        elif isinstance(error, aiohttp.ClientConnectorError) and error.errno == errno.ECONNREFUSED:
            reason, code = f"connect to {error.host}:{error.port}: connection refused", Reason.CONNECTION_REFUSED
        remedy = "Check the address; a registry without TLS must be listed under insecure-registries in config.toml."
        if isinstance(error, ResponseTimeout):
            remedy = "It accepts connections: check the registry itself, and any proxy in front of it."
        elif _has_reached_nobody(error) and self._web.offline_reason:
            reason, remedy = f"{reason}. {self._web.offline_reason}", ""  # a task's status has only the message
        elif _has_reached_nobody(error):
            remedy = "Check the address, and the node's network, DNS and proxy settings."
        return Unavailable(f"cannot reach registry {self._name}: {reason}", remedy=remedy, reason=code)


def _has_reached_nobody(error: BaseException) -> bool:
    if isinstance(error, aiohttp.ClientConnectorDNSError | aiohttp.ConnectionTimeoutError):
        return True
    return isinstance(error, aiohttp.ClientConnectorError) and error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH)


def _normalized(url: str) -> str:
    """Drop a default port and lower the host's case. Only URLs that begin with the result get the login."""
    return str(URL(url))


def _asks_for_tls(response: aiohttp.ClientResponse, address: str) -> bool:
    """Whether this is how a TLS server answers plain HTTP: with status 400, or a redirect to HTTPS on the same host."""
    locations = (response.headers.get("Location", ""), str(response.url))
    return response.status == 400 or any(url.startswith(f"https://{URL(address).host}") for url in locations)


async def _chunks(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Yield a body in chunks. Raises TimeoutError if it stalls or only trickles."""
    now = asyncio.get_running_loop().time
    waited_seconds, received = 0.0, 0
    while True:
        # Only the time spent waiting for the registry counts, not the time that the caller takes.
        started_at = now()
        async with asyncio.timeout(web_module.STALL_SECONDS - waited_seconds):
            chunk = await response.content.read(CHUNK_BYTES)
        if not chunk:
            return
        waited_seconds, received = waited_seconds + now() - started_at, received + len(chunk)
        if received >= web_module.STALL_BYTES:
            waited_seconds, received = 0.0, 0
        yield chunk


async def _read(response: aiohttp.ClientResponse, limit: int) -> bytes:
    """Return a body, or its beginning when it has more than `limit` bytes."""
    data = bytearray()
    async with asyncio.timeout(web_module.METADATA_SECONDS):
        async for chunk in _chunks(response):
            data += chunk
            if len(data) > limit:
                break
    return bytes(data)


async def _reason(response: aiohttp.ClientResponse) -> str:
    """Return the message in a registry's error response, or "" if it has none in the protocol's format."""
    with suppress(aiohttp.ClientError, TimeoutError, InvalidArgument, AttributeError, IndexError, KeyError, TypeError):
        first = read_json(await _read(response, REASON_BYTES_MAX), "an error response")["errors"][0]
        message = str(first.get("message") or first.get("code") or "")
        return f": {message[:300]}" if message else ""
    return ""


def _broken_body_cause(error: Exception) -> Cause:
    """A stall takes long to detect, so it gets few attempts."""
    return Cause.OTHER if isinstance(error, TimeoutError) else Cause.OUTAGE
