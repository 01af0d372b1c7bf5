"""Azure REST client on azure-core, whose pipeline retries requests and follows long-running operations.

It knows no specific resources. A token for the resource manager is only ever sent to the resource manager's address,
and no redirect is followed.
"""

import json
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import requests
from azure.core import PipelineClient
from azure.core.exceptions import DecodeError, IncompleteReadError, ServiceRequestError, ServiceResponseError
from azure.core.pipeline import Pipeline, PipelineRequest, PipelineResponse
from azure.core.pipeline.policies import CustomHookPolicy, RequestIdPolicy, RetryPolicy, SansIOHTTPPolicy
from azure.core.pipeline.transport import RequestsTransport
from azure.core.polling.base_polling import (
    BadResponse,
    BadStatus,
    LocationPolling,
    LROBasePolling,
    OperationResourcePolling,
)
from azure.core.rest import HttpRequest

from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.pki.requests_adapter import TlsAdapter
from pyswarm.deploy.azure.provider.errors import RETRY_REMEDY, AzureError, at
from pyswarm.deploy.machines.interface import DeployError

MANAGEMENT = "https://management.azure.com"
VERSIONS = {
    "Microsoft.Authorization/policyAssignments": "2023-04-01",
    "Microsoft.Authorization": "2022-04-01",
    "Microsoft.Compute/skus": "2021-07-01",
    "Microsoft.Compute": "2024-03-01",
    "Microsoft.ContainerRegistry": "2025-11-01",
    "Microsoft.KeyVault": "2026-02-01",
    "Microsoft.ManagedIdentity": "2023-01-31",
    "Microsoft.Network": "2024-01-01",
    "Microsoft.Storage": "2023-05-01",
    "": "2022-12-01",
}
"""API versions. The first key that matches the text after the last `/providers/` in a path is used."""
_RESOURCES_VERSION = "2022-09-01"

POLL_SECONDS = 5.0
_RETRIES = 4
_PAUSE_SECONDS_MAX = 60.0
_TIMEOUT_SECONDS = 60.0
_PAGES_MAX = 1000
_METHODS = frozenset({"HEAD", "GET", "PUT", "PATCH", "POST", "DELETE"})
"""All are retried, since every request that is made here is idempotent."""


@dataclass(frozen=True)
class Endpoints:
    management: str = MANAGEMENT
    prices: str = "https://prices.azure.com"

    @classmethod
    def of_environment(cls) -> "Endpoints":
        """A single URL overrides both endpoints, for a mock."""
        url = os.environ.get("PYSWARM_AZURE_ENDPOINT", "").rstrip("/")
        return cls(url, url) if url else cls()


@dataclass(frozen=True)
class AzureResponse:
    raw: PipelineResponse[HttpRequest, Any]

    @property
    def status(self) -> int:
        return int(self.raw.http_response.status_code)

    @property
    def headers(self) -> Mapping[str, str]:
        return self.raw.http_response.headers  # type: ignore[no-any-return]

    @property
    def body(self) -> bytes:
        return bytes(self.raw.http_response.content)

    @property
    def json(self) -> Any:
        """Return None if the body is not JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None

    def checked(self, what: str) -> "AzureResponse":
        if self.status >= 300:
            raise self.error(what)
        return self

    def error(self, what: str) -> AzureError:
        code = self.headers.get("x-ms-error-code") or f"HTTP {self.status}"
        return AzureError(what, self.json or {"code": code}, challenge=self.headers.get("WWW-Authenticate", ""))


@dataclass(frozen=True)
class RestClient:
    endpoints: Endpoints
    token: Callable[[str], str]
    """Returns a token for an OAuth audience."""
    pause: Callable[[float], None] = time.sleep
    monotonic: Callable[[], float] = time.monotonic

    def find(self, what: str, path: str) -> Any:
        """Return a resource, or None if it or its resource group does not exist."""
        response = self.manage("GET", path)
        return None if _is_absent(response) else response.checked(what).json

    def list_all(self, what: str, path: str, query: Mapping[str, str] | None = None) -> list[Any]:
        """Return the items of all pages, or none if the resource group does not exist."""
        response = self.manage("GET", path, query=query)
        if _is_absent(response):
            return []
        items: list[Any] = []
        for _ in range(_PAGES_MAX):
            page = response.checked(what).json
            items += at(page, "value") or []
            if not at(page, "nextLink"):
                return items
            response = self.send("GET", page["nextLink"], audience=MANAGEMENT)
        raise DeployError(f"cannot {what}: Azure returned more than {_PAGES_MAX} pages", remedy=RETRY_REMEDY)

    def operate(self, what: str, method: str, path: str, *, minutes: int, **kwargs: Any) -> None:
        """Request a change, and return when Azure has completed it."""
        self.wait_for(what, self.manage(method, path, **kwargs), minutes=minutes)

    def wait_for(self, what: str, response: AzureResponse, *, minutes: int) -> None:
        """Return when the operation that `response` started is complete. Raise if it was refused or fails."""
        headers = response.checked(what).headers
        if "Azure-AsyncOperation" not in headers and not (response.status == 202 and "Location" in headers):
            return

        algorithms: list[Any] = [OperationResourcePolling("Azure-AsyncOperation"), LocationPolling()]
        polled: list[PipelineResponse[HttpRequest, Any]] = []
        polling: Any = LROBasePolling(lro_algorithms=algorithms, audience=MANAGEMENT, raw_response_hook=polled.append)
        polling.initialize(self._client, response.raw, AzureResponse)

        # Not `polling.run()`, which has no deadline.
        for _ in self.poll(what, minutes=minutes):
            try:
                with _reporting_unreachable(self.endpoints.management):
                    polling.update_status()
            except (BadStatus, BadResponse, DecodeError) as error:
                raise AzureResponse(polled[-1]).error(what) from error
            if polling.finished():
                break

        if polling.status().lower() != "succeeded":
            raise AzureResponse(polled[-1]).error(what)

    def poll(self, what: str, *, minutes: int, remedy: str = RETRY_REMEDY) -> Iterator[None]:
        """Yield immediately and then every few seconds, since Azure sends no events. Raise on timeout."""
        deadline = self.monotonic() + minutes * 60
        while self.monotonic() < deadline:
            yield
            self.pause(POLL_SECONDS)
        raise DeployError(f"cannot {what}: Azure has not finished in {minutes} minutes", remedy=remedy)

    def manage(
        self, method: str, path: str, *, body: Any = None, query: Mapping[str, str] | None = None
    ) -> AzureResponse:
        query_string = urlencode({"api-version": _version_for(path), **(query or {})}, quote_via=quote, safe="$")
        url = f"{self.endpoints.management}{quote(path)}?{query_string}"
        content = None if method in ("GET", "DELETE") else b"" if body is None else json.dumps(body).encode()
        return self.send(method, url, audience=MANAGEMENT, body=content, headers={"Content-Type": "application/json"})

    def send(
        self,
        method: str,
        url: str,
        *,
        audience: str = "",
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        retries: int = _RETRIES,
    ) -> AzureResponse:
        """Return Azure's final response after retries."""
        request = HttpRequest(method, url, headers=dict(headers or {}), content=body)
        # The timeout covers the whole upload: a package may go over a 20 kB/s link.
        seconds = _TIMEOUT_SECONDS + len(body or b"") / 20_000
        with _reporting_unreachable(url):
            return AzureResponse(
                self._pipeline.run(
                    request,
                    audience=audience,
                    retry_total=retries,
                    retry_on_methods=_METHODS,
                    connection_timeout=seconds,
                )
            )

    @cached_property
    def _pipeline(self) -> Pipeline[HttpRequest, Any]:
        retry = RetryPolicy(retry_total=_RETRIES, retry_connect=_RETRIES, retry_read=_RETRIES, retry_status=_RETRIES)
        policies: list[Any] = [RequestIdPolicy(), _TokenPolicy(self), retry, CustomHookPolicy()]
        return Pipeline(_Transport(self.pause), policies)

    @cached_property
    def _client(self) -> PipelineClient[HttpRequest, Any]:
        return PipelineClient(self.endpoints.management, pipeline=self._pipeline)


class _TokenPolicy(SansIOHTTPPolicy[HttpRequest, Any]):
    """Authorizes a request for its option `audience`. Links in Azure's responses could name any host."""

    def __init__(self, client: RestClient) -> None:
        self._client = client

    def on_request(self, request: PipelineRequest[HttpRequest]) -> None:
        audience, url = request.context.options.pop("audience"), request.http_request.url
        if audience == MANAGEMENT and _origin(url) != _origin(self._client.endpoints.management):
            raise DeployError(
                f"refusing to send the Azure token to the unexpected host {urlsplit(url).netloc}",
                remedy="Check your proxy.",
            )
        if audience:
            request.http_request.headers["Authorization"] = f"Bearer {self._client.token(audience)}"


class _Transport(RequestsTransport):  # type: ignore[misc] # azure-core exports it lazily, without a type
    """Trusts the system's CAs, and limits the pause that a Retry-After header can cause."""

    def __init__(self, pause: Callable[[float], None]) -> None:
        session = requests.Session()
        session.mount("https://", TlsAdapter(client_tls_context()))
        session.auth = lambda request: request  # otherwise an entry in ~/.netrc replaces the token
        super().__init__(session=session, connection_timeout=_TIMEOUT_SECONDS, read_timeout=_TIMEOUT_SECONDS)
        self._pause = pause

    def sleep(self, duration: float) -> None:
        self._pause(min(duration, _PAUSE_SECONDS_MAX))


@contextmanager
def _reporting_unreachable(url: str) -> Iterator[None]:
    try:
        yield
    except (ServiceRequestError, ServiceResponseError, IncompleteReadError) as error:
        # The text of some errors quotes the URL, which may contain a SAS token.
        reason = re.sub(r"\?\S+", "", str(error))
        raise DeployError(
            f"cannot reach {urlsplit(url).netloc}: {reason}",
            remedy=f"Check this machine's network and HTTPS_PROXY. {RETRY_REMEDY}",
        ) from error


def _origin(url: str) -> tuple[str, str]:
    parts = urlsplit(url)
    return parts.scheme, parts.netloc.removesuffix(":443")


def _is_absent(response: AzureResponse) -> bool:
    """Return whether a resource is missing. A subscription hidden from this login must not look like an empty one."""
    return response.status == 404 and at(response.json, "error", "code") != "SubscriptionNotFound"


def _version_for(path: str) -> str:
    provider_path = path.rpartition("/providers/")[2] if "/providers/" in path else ""
    # A resource provider's registration belongs to the resource manager.
    is_registration = bool(provider_path) and "/" not in provider_path.removesuffix("/register")
    if (
        is_registration
        or provider_path.startswith("Microsoft.Resources")
        or (not provider_path and "/resourceGroups" in path)
    ):
        return _RESOURCES_VERSION
    return next(version for prefix, version in VERSIONS.items() if provider_path.startswith(prefix))
