"""The row types of `field_table.py`, and the HTTP request that a set of fields stands for.

A field's path is `?name` for a query parameter, `@Name` for a header, and `A.B[].C` in the JSON body, where `[]` is the
first element of an array and `{key}` a key that the user chooses.
"""

import enum
import json
import re
from collections.abc import Mapping
from itertools import pairwise
from types import MappingProxyType
from typing import Any, NamedTuple
from urllib.parse import urlencode

Values = Mapping[str, Any]
"""By path."""

NOTHING: Values = MappingProxyType({})


class Outcome(enum.StrEnum):
    APPLIED = "carried out"
    SHOWN = "stored and shown"
    STORED = "stored without effect"
    WARNED = "ignored with a warning"
    REFUSED = "refused"
    INERT = "no effect"


class Field(NamedTuple):
    """Sending `value` has the outcome, compared with a request that has only the operation's base and `given`.

    A refused object stands for all fields in it. `note` is for the reference page. `words` identify the field in a
    warning or error that has Docker's wording, or a description, in the place of its name.
    """

    path: str
    value: Any
    outcome: Outcome
    given: Values
    note: str = ""
    words: str = ""


class Operation(NamedTuple):
    """`name` is the method and path as Docker's description writes them; `{id}` and `{name}` become `target`.

    `refusal` is the status of an operation that is refused as a whole. `then` are requests that show its effect.
    """

    name: str
    base: Values = NOTHING
    fields: tuple[Field, ...] = ()
    target: str = "web"
    refusal: int = 0
    then: tuple[str, ...] = ()
    in_cluster: bool = False


def rows(
    outcome: Outcome, values: Values, *, under: str = "", given: Values = NOTHING, note: str = "", words: str = ""
) -> tuple[Field, ...]:
    """`under` is the beginning of each path in `values` and `given`."""
    context = {under + path: value for path, value in given.items()}
    return tuple(Field(under + path, value, outcome, context, note, words) for path, value in values.items())


def nested(prefix: str, fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """Return the fields of an object that several requests contain, at one of its places."""
    return tuple(
        field._replace(path=prefix + field.path, given={prefix + path: value for path, value in field.given.items()})
        for field in fields
    )


def http_request(operation: Operation, values: Values) -> tuple[str, str, Any, dict[str, str]]:
    """Return the method, target, JSON body and headers. A value of None leaves the field out."""
    method, path = operation.name.split()
    query: dict[str, str] = {}
    headers: dict[str, str] = {}
    body: dict[str, Any] = {}
    for name, value in values.items():
        if value is None:
            continue
        if name[0] in "?@":
            (query if name[0] == "?" else headers)[name[1:]] = value if isinstance(value, str) else json.dumps(value)
        else:
            _put(body, re.findall(r"\{[^}]*\}|\[\]|\w+", name), value)
    return method, f"{re.sub(r'{.*}', operation.target, path)}?{urlencode(query)}", body or None, headers


def _put(body: Any, steps: list[str], value: Any) -> None:
    for step, following in pairwise(steps):
        body = body[0] if step == "[]" else body.setdefault(step.strip("{}"), [{}] if following == "[]" else {})
    body[steps[-1].strip("{}")] = value
