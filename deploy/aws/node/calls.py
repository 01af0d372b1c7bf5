"""Call AWS with the machine's role: SSM (JSON protocol), Auto Scaling and CloudFormation (query protocol)."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from urllib.parse import urlencode

import aiohttp
import msgspec

from pyswarm.common.aws_signing import sign_request
from pyswarm.common.clock import Clock
from pyswarm.deploy.aws.node.metadata import Metadata
from pyswarm.proto.errors import PermissionDenied, SwarmError, Unavailable

_TIMEOUT = aiohttp.ClientTimeout(total=20)
_VERSIONS = {"autoscaling": "2011-01-01", "cloudformation": "2010-05-15"}
_MESSAGE_CHARACTERS = 400


@dataclass(frozen=True)
class AwsResponse:
    """`code` and `message` are only set for an error response."""

    action: str
    status: int
    body: bytes
    code: str = ""
    message: str = ""

    def raise_for_error(self, *, redact: str = "") -> None:
        """Raise for an error response. `redact` is a secret to hide, as AWS quotes the values that it rejects."""
        if self.status == HTTPStatus.OK:
            return
        message = self.message.replace(redact, "…") if redact else self.message
        is_refusal = self.status == HTTPStatus.FORBIDDEN or self.code.startswith("AccessDenied")
        kind: type[SwarmError] = PermissionDenied if is_refusal else Unavailable
        raise kind(f"AWS call {self.action} failed with {self.code or self.status}: {message[:_MESSAGE_CHARACTERS]}")


class _JsonError(msgspec.Struct):
    kind: str = msgspec.field(name="__type")
    message: str | None = None
    Message: str | None = None


def parse_response(action: str, status: int, body: bytes) -> AwsResponse:
    """Pure. An error from a proxy or a load balancer, rather than AWS, has no code."""
    if status == HTTPStatus.OK:
        return AwsResponse(action, status, body)
    text = body.decode(errors="replace")
    try:
        details = msgspec.json.decode(text, type=_JsonError)
    except (msgspec.DecodeError, RecursionError):
        return AwsResponse(action, status, body, _element(text, "Code"), _element(text, "Message"))
    return AwsResponse(action, status, body, details.kind.rpartition("#")[2], details.message or details.Message or "")


def _element(xml: str, name: str) -> str:
    return xml.partition(f"<{name}>")[2].partition("<")[0]


def endpoint_of(service: str, region: str, environment: Mapping[str, str]) -> str:
    suffix = "amazonaws.com.cn" if region.startswith("cn-") else "amazonaws.com"
    return (environment.get("AWS_ENDPOINT_URL") or f"https://{service}.{region}.{suffix}").rstrip("/") + "/"


@dataclass(frozen=True)
class Calls:
    session: aiohttp.ClientSession
    metadata: Metadata
    region: str
    environment: Mapping[str, str]
    clock: Clock

    async def ssm(self, action: str, **parameters: object) -> AwsResponse:
        headers = {"content-type": "application/x-amz-json-1.1", "x-amz-target": f"AmazonSSM.{action}"}
        return await self._post("ssm", action, headers, json.dumps(parameters).encode())

    async def query(self, service: str, action: str, **parameters: str) -> AwsResponse:
        headers = {"content-type": "application/x-www-form-urlencoded; charset=utf-8"}
        body = urlencode({"Action": action, "Version": _VERSIONS[service], **parameters}).encode()
        return await self._post(service, action, headers, body)

    async def _post(self, service: str, action: str, headers: Mapping[str, str], body: bytes) -> AwsResponse:
        url, role = endpoint_of(service, self.region, self.environment), await self.metadata.credentials()
        headers = sign_request(
            url, headers, body, credentials=role, region=self.region, service=service, now=self.clock.now()
        )
        try:
            async with self.session.post(
                url, data=body, headers=headers, timeout=_TIMEOUT, allow_redirects=False
            ) as response:
                return parse_response(action, response.status, await response.read())
        except (aiohttp.ClientError, TimeoutError) as error:
            raise Unavailable(f"no response from {url} to {action}: {str(error) or 'timed out'}") from error
