"""Read a request's JSON object and record which fields were read, because Docker echoes them back."""

import base64
from typing import TypeVar

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.errors import InvalidArgument

T = TypeVar("T")


class RecordingObject(JsonObject):
    """`recorded` has the fields that were read and are present, in Docker's own spelling."""

    def __init__(self, sent: object, path: str = "") -> None:
        super().__init__(sent, path)
        self.is_given = sent is not None
        self.recorded: Json = {}

    def inner(self, name: str) -> "RecordingObject":
        inner = RecordingObject(self.value(name), self.path_of(name))
        if inner.is_given:
            self.recorded[name] = inner.recorded
        return inner

    def each(self, name: str) -> "tuple[RecordingObject, ...]":
        items = tuple(RecordingObject(value, self.path_of(name)) for value in self.values(name))
        if name in self:
            self.recorded[name] = [item.recorded for item in items]
        return items

    def integer_or(self, name: str, default: int) -> int:
        return self.integer(name) if name in self else default

    def fraction(self, name: str) -> float:
        return (self._get(name, float) or 0.0) if isinstance(self.value(name), float) else float(self.integer(name))

    def data(self, name: str) -> bytes:
        """Decode a base64 field, in the standard or the URL-safe alphabet."""
        text = self.text(name).rstrip("=")
        try:
            return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        except ValueError as error:
            raise InvalidArgument(f"{self.path_of(name)} is not base64", remedy="Encode it.") from error

    def unsupported(self, name: str, remedy: str) -> InvalidArgument:
        return InvalidArgument(f"{self.path_of(name)} is not supported", remedy=remedy)

    def _get(self, name: str, kind: type[T]) -> T | None:
        value = super()._get(name, kind)
        if value is not None:
            self.recorded[name] = value
        return value
