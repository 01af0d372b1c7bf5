"""Read a request's JSON object and record which fields were read, because Docker echoes them back."""

import base64
from collections.abc import Mapping
from typing import TypeVar

from pyswarm.proto.codec.docker.cluster.forms import Json
from pyswarm.proto.codec.docker.members import Members
from pyswarm.proto.errors import InvalidArgument

T = TypeVar("T")


class Reading(Members):
    """`recorded` has the fields that were read and are present, in Docker's own spelling."""

    def __init__(self, sent: object, place: str = "") -> None:
        super().__init__(sent, place)
        self.is_given = sent is not None
        self.said: Json = {}

    def inner(self, name: str) -> "Reading":
        inner = Reading(self.value(name), self.place(name))
        if inner.is_given:
            self.said[name] = inner.said
        return inner

    def each(self, name: str) -> "tuple[Reading, ...]":
        found = tuple(Reading(each, self.place(name)) for each in self.values(name))
        if name in self:
            self.said[name] = [each.said for each in found]
        return found

    def whole_or(self, name: str, usual: int) -> int:
        return self.whole(name) if name in self else usual

    def fraction(self, name: str) -> float:
        return (self._get(name, float) or 0.0) if isinstance(self.value(name), float) else float(self.whole(name))

    def seconds(self, name: str, usual: float = 0.0) -> float:
        """Return a length of time that is written in nanoseconds."""
        return self.whole(name) / 1e9 if name in self else usual

    def data(self, name: str) -> bytes:
        """Return what is written in base64, in either of its alphabets."""
        text = self.text(name).rstrip("=")
        try:
            return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        except ValueError as error:
            raise InvalidArgument(f"{self.place(name)} is not base64", remedy="Encode it.") from error

    def choice(self, name: str, choices: Mapping[str, T], usual: T) -> T:
        word = self.text(name).lower()
        if word and word not in choices:
            raise InvalidArgument(f'{self.place(name)} "{word}" is not supported', remedy=f"Use {', '.join(choices)}.")
        return choices.get(word, usual)

    def refused(self, name: str, remedy: str) -> InvalidArgument:
        return InvalidArgument(f"{self.place(name)} is not supported", remedy=remedy)

    def _get(self, name: str, kind: type[T]) -> T | None:
        value = super()._get(name, kind)
        if value is not None:
            self.said[name] = value
        return value
