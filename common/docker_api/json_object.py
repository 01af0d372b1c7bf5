"""Read a JSON object as Go does: names are case-insensitive, unknown fields are ignored, and `null` means absent.

A field of the wrong type raises InvalidArgument with the field's path.
"""

import json
import math
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from pyswarm.proto.errors import InvalidArgument

T = TypeVar("T")

_INTEGER_MAX: Final = 2**63 - 1
_TYPE_NAMES: Final[Mapping[type, str]] = {
    str: "a string", bool: "true or false", int: "a whole number", list: "an array", dict: "an object",
}  # fmt: skip


def parse_json(text: bytes | str, *, what: str = "JSON") -> Any:
    """Return the parsed value, which can always be encoded as JSON and UTF-8 again."""
    try:
        value = json.loads(text, parse_constant=_parse_finite_float, parse_float=_parse_finite_float)
        # Python accepts a lone surrogate in JSON, but it cannot be encoded as UTF-8.
        json.dumps(value, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        reason = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
        raise InvalidArgument(f"invalid {what}: {reason}") from error
    return value


def _parse_finite_float(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError(f"{text} is not a finite number")
    return number


class JsonObject:
    """Typed access to the fields of a JSON object. A missing field reads as empty: "", False, 0, () or {}.

    `sent` is the object as the client sent it.
    """

    def __init__(self, sent: object, path: str = "") -> None:
        self.sent: Mapping[str, Any] = _check_type(sent, dict, path or "the body") or {}
        self._path = path
        self._by_lowercase_name = {name.lower(): value for name, value in self.sent.items() if value is not None}

    def __contains__(self, name: str) -> bool:
        """Whether the field is present and not `null`."""
        return name.lower() in self._by_lowercase_name

    def __bool__(self) -> bool:
        return bool(self._by_lowercase_name)

    def value(self, name: str) -> Any:
        """Return the field, whatever its type, or None."""
        return self._by_lowercase_name.get(name.lower())

    def text(self, name: str) -> str:
        return self._get(name, str) or ""

    def flag(self, name: str) -> bool:
        return self._get(name, bool) or False

    def integer(self, name: str) -> int:
        return self._get(name, int) or 0

    def seconds(self, name: str) -> float:
        """Read a duration that is given in nanoseconds."""
        return self.integer(name) / 1e9

    def choice(self, name: str, choices: Mapping[str, T], default: T) -> T:
        word = self.text(name).lower()
        if word and word not in choices:
            raise InvalidArgument(
                f'{self.path_of(name)} "{word}" is not supported', remedy=f"Use {', '.join(choices)}."
            )
        return choices.get(word, default)

    def values(self, name: str) -> list[Any]:
        return self._get(name, list) or []

    def texts(self, name: str) -> tuple[str, ...]:
        return tuple(_check_type(item, str, self.path_of(name)) or "" for item in self._get(name, list) or ())

    def integers(self, name: str) -> tuple[int, ...]:
        return tuple(_check_type(item, int, self.path_of(name)) or 0 for item in self._get(name, list) or ())

    def words(self, name: str) -> tuple[str, ...]:
        """Like `texts`, but also accept a single string, as Docker does for `Cmd` and `Entrypoint`."""
        return (self.text(name),) if isinstance(self.value(name), str) else self.texts(name)

    def text_map(self, name: str) -> dict[str, str]:
        """Return a map of strings, such as `Labels`. Its keys are user data, so they keep their case."""
        entries = self._get(name, dict) or {}
        return {key: _check_type(item, str, self.path_of(name)) or "" for key, item in entries.items()}

    def inner(self, name: str) -> "JsonObject":
        return JsonObject(self.value(name), self.path_of(name))

    def each(self, name: str) -> "tuple[JsonObject, ...]":
        """Return the objects of an array."""
        return tuple(JsonObject(item, self.path_of(name)) for item in self._get(name, list) or ())

    def by_key(self, name: str) -> "dict[str, JsonObject]":
        """Return a map of objects, such as `EndpointsConfig` or `ExposedPorts`. Its keys keep their case."""
        return {key: JsonObject(item, self.path_of(name)) for key, item in (self._get(name, dict) or {}).items()}

    def path_of(self, name: str) -> str:
        """Return the field's path for error messages: `HostConfig.Memory`."""
        return f"{self._path}.{name}" if self._path else name

    def _get(self, name: str, kind: type[T]) -> T | None:
        return _check_type(self.value(name), kind, self.path_of(name))


def _check_type(value: object, kind: type[T], path: str) -> T | None:
    if value is None:
        return None
    if type(value) is not kind or (isinstance(value, int) and abs(value) > _INTEGER_MAX):
        raise InvalidArgument(f"invalid JSON: {path} has a value that is not {_TYPE_NAMES[kind]}")
    assert isinstance(value, kind)
    return value
