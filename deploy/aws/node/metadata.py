"""Client of the EC2 instance metadata service, IMDSv2 only: each request carries a token obtained with PUT."""

from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Annotated, TypeVar

import aiohttp
import msgspec

from pyswarm.common.aws_signing import Credentials
from pyswarm.common.clock import Clock
from pyswarm.deploy.boot.interface import Identity
from pyswarm.proto.errors import Unavailable

_TIMEOUT = aiohttp.ClientTimeout(total=10)
_TOKEN_SECONDS = 21600
"""The maximum token lifetime. An expired token is answered with 401."""
_CREDENTIALS_SECONDS = 120.0
"""EC2 publishes new credentials at least five minutes before the old ones expire."""

_Document = TypeVar("_Document", bound=msgspec.Struct)


class _Keys(msgspec.Struct, rename="pascal"):
    access_key_id: str
    secret_access_key: str
    token: str


class _SpotAction(msgspec.Struct):
    time: Annotated[datetime, msgspec.Meta(tz=True)]


class Metadata:
    def __init__(self, session: aiohttp.ClientSession, url: str, clock: Clock) -> None:
        self._session, self._url, self._clock = session, url, clock
        self._token = ""
        self._credentials: Credentials | None = None
        self._credentials_at = 0.0

    async def identity(self) -> Identity:
        return Identity(
            id=await self.instance_id(),
            address=await self._get_required("local-ipv4"),
            zone=await self._get_required("placement/availability-zone"),
            size=await self._get_required("instance-type"),
            is_spot=await self._get("instance-life-cycle") == "spot",
        )

    async def instance_id(self) -> str:
        return await self._get_required("instance-id")

    async def credentials(self) -> Credentials:
        now = self._clock.monotonic()
        if self._credentials is None or now - self._credentials_at >= _CREDENTIALS_SECONDS:
            role = await self._get_required("iam/security-credentials/")
            keys = _parsed(
                await self._get_required(f"iam/security-credentials/{role}"), _Keys, "the role's credentials"
            )
            self._credentials = Credentials(keys.access_key_id, keys.secret_access_key, keys.token)
            self._credentials_at = now
        return self._credentials

    async def spot_seconds_left(self) -> float | None:
        """Return the seconds until this spot instance is interrupted, or None without a notice."""
        if (text := await self._get("spot/instance-action")) is None:
            return None
        return max(_parsed(text, _SpotAction, "a spot notice").time.timestamp() - self._clock.now(), 0.0)

    async def is_being_terminated(self) -> bool:
        """Return whether the Auto Scaling group is terminating the instance; the lifecycle hook may delay that."""
        return await self._get("autoscaling/target-lifecycle-state") == "Terminated"

    async def _get_required(self, path: str) -> str:
        if not (text := await self._get(path)):
            raise Unavailable(f"the metadata service has no {path}")
        return text

    async def _get(self, path: str) -> str | None:
        status, text = HTTPStatus.UNAUTHORIZED.value, ""
        if self._token:
            status, text = await self._get_with_token(path)
        if status == HTTPStatus.UNAUTHORIZED:
            headers = {"X-aws-ec2-metadata-token-ttl-seconds": str(_TOKEN_SECONDS)}
            status, token = await self._request("PUT", "api/token", headers)
            if status != HTTPStatus.OK:
                raise Unavailable(f"failed to get a metadata service token: HTTP status {status}")
            self._token = token
            status, text = await self._get_with_token(path)
        if status not in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
            raise Unavailable(f"the metadata service returned HTTP status {status} for {path}")
        return text if status == HTTPStatus.OK else None

    async def _get_with_token(self, path: str) -> tuple[int, str]:
        return await self._request("GET", f"meta-data/{path}", {"X-aws-ec2-metadata-token": self._token})

    async def _request(self, method: str, path: str, headers: Mapping[str, str]) -> tuple[int, str]:
        url = f"{self._url}/latest/{path}"
        try:
            async with self._session.request(
                method, url, headers=headers, timeout=_TIMEOUT, allow_redirects=False
            ) as response:
                return response.status, (await response.read()).decode(errors="replace").strip()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise Unavailable(f"cannot reach the metadata service: {str(error) or 'timed out'}") from error


def _parsed(text: str, kind: type[_Document], what: str) -> _Document:
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Unavailable(f"the metadata service returned {what} in an invalid format: {error}") from error
