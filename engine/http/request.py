"""The request object that a route receives: parameters parsed as Docker parses them, and the node's clients."""

import re
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.common.docker_api.times import parse_timestamp
from pyswarm.engine.docker_json.query_filters import parse_filters
from pyswarm.engine.docker_json.version_changes import ClientVersions
from pyswarm.engine.http.body import RequestReader
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.node import Node
from pyswarm.proto.errors import InvalidArgument

_LARGE_CHUNK_BYTES = 1 << 19
JSON_BYTES_MAX: Final = 4 << 20
"""The size limit for JSON bodies. It allows the largest secret or config, encoded in base64."""

_FALSE: Final = ("", "0", "no", "false", "none")
_INTEGER = re.compile(r"[-+]?[0-9]{1,18}")


@dataclass(frozen=True, kw_only=True)
class Request:
    node: Node
    method: str
    path: str
    """The path without the API version prefix."""
    name: str
    """The value of `{name}` in the route's path; it may contain slashes."""
    versions: ClientVersions
    """Both are `version`, unless the path has no version."""
    query: Mapping[str, list[str]]
    headers: Mapping[str, str]
    """Keyed by lower-case name. Repeated values are joined by ", "."""
    incoming: RequestReader
    received_at: float
    """When the request's headers were read, which is before its route module is imported."""

    @property
    def version(self) -> tuple[int, int]:
        """The API version that the client requested: `request.version >= (1, 42)`."""
        return self.versions.newest

    def text(self, key: str, default: str = "") -> str:
        return self.query.get(key, [""])[0] or default

    def texts(self, key: str) -> list[str]:
        return self.query.get(key, [])

    def flag(self, key: str, default: bool = False) -> bool:
        return self.text(key).strip().lower() not in _FALSE if key in self.query else default

    def integer(self, key: str) -> int | None:
        """Return None when it is not given."""
        text = self.text(key)
        if text and not _INTEGER.fullmatch(text):
            raise InvalidArgument(f"invalid value for {key}: {text!r}", remedy="Expected an integer.")
        return int(text) if text else None

    def timestamp(self, key: str) -> float:
        """Return seconds since the epoch; 0 when it is not given."""
        return parse_timestamp(self.text(key), what=key)

    def filters(self, *allowed: str) -> Filters:
        return parse_filters(self.text("filters"), allowed)

    def query_json(self, key: str) -> Any:
        """Return None when it is not given."""
        return parse_json(self.text(key), what=key) if self.text(key) else None

    def chunks(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives, with no size limit. Raises HttpError if it is truncated."""
        return self.incoming.chunks()

    async def large_chunks(self) -> AsyncIterator[bytes]:
        """Yield the body in large chunks for a daemon: clients send tiny chunks, and each message has a fixed cost."""
        buffer = bytearray()
        async for chunk in self.chunks():
            buffer += chunk
            if len(buffer) >= _LARGE_CHUNK_BYTES:
                yield bytes(buffer)
                buffer.clear()
        if buffer:
            yield bytes(buffer)

    async def body(self, max_bytes: int = JSON_BYTES_MAX) -> bytes:
        too_long = HttpError(413, f"the request body is too large: the limit is {max_bytes} bytes")
        if int(self.headers.get("content-length", "0")) > max_bytes:
            raise too_long
        body = bytearray()
        async for chunk in self.chunks():
            body += chunk
            if len(body) > max_bytes:
                raise too_long
        return bytes(body)

    async def json(self, *, typed: bool = False) -> JsonObject:
        """Return the body's JSON object, empty if there is no body. With `typed`, the Content-Type must be JSON."""
        body = await self.body()
        content_type = self.headers.get("content-type", "")
        if typed and body and content_type.partition(";")[0].strip().lower() != "application/json":
            raise InvalidArgument(f"Content-Type specified ({content_type}) must be 'application/json'")
        return JsonObject(parse_json(body) if body.strip() else None)
