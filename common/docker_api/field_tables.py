"""Write a record as Docker's JSON and read it back, from one table of its fields (pure).

A field's type decides how it is converted. One whose name ends in `_seconds` is in nanoseconds in JSON.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.docker_api.times import nanoseconds
from pyswarm.proto.model.states import keyword_of, keywords

if TYPE_CHECKING:
    from pyswarm.common.docker_api.json_object import JsonObject

R = TypeVar("R", bound=Struct)

FieldTable = Mapping[str, str | Callable[[Any], object]]
"""Maps each JSON key to the record's field, or to a function of the record if the value has another form in JSON."""

HEALTHCHECK: Final = {
    "Test": "test",
    "Interval": "interval_seconds",
    "Timeout": "timeout_seconds",
    "Retries": "retries",
    "StartPeriod": "start_period_seconds",
    "StartInterval": "start_interval_seconds",
}
ULIMIT: Final = {"Name": "name", "Soft": "soft", "Hard": "hard"}
"""The tables that services and containers share."""


def to_json(record: Struct, table: FieldTable) -> dict[str, Any]:
    """Return all keys in the table's order. An empty list is null, as in Go."""
    return {key: _written(record, field) if isinstance(field, str) else field(record) for key, field in table.items()}


def from_json(body: "JsonObject", record: R, table: FieldTable) -> R:
    """Return `record` with the fields that `body` sets. Raises InvalidArgument.

    The caller reads the keys for which the table has a function.
    """
    fields = ((key, field) for key, field in table.items() if isinstance(field, str) and key in body)
    return replace(record, **{field: _read(body, key, field, getattr(record, field)) for key, field in fields})


def _written(record: Struct, field: str) -> object:
    value = getattr(record, field)
    if isinstance(value, tuple):
        return list(value) or None
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, IntEnum):
        return keyword_of(value)
    return nanoseconds(value) if field.endswith("_seconds") else value


def _read(body: "JsonObject", key: str, field: str, default: object) -> object:
    if isinstance(default, IntEnum):
        return body.choice(key, keywords(type(default)), default)
    if field.endswith("_seconds"):
        return body.seconds(key)
    readers = {str: body.text, bool: body.flag, int: body.integer, tuple: body.texts, dict: body.text_map}
    return readers[type(default)](key)
