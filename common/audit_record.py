"""The audit log's records, and their encoding as JSON lines (pure).

A record is an `Origin` and an `Operation` in one JSON object. The manager that creates records encodes both; the
managers that store them only concatenate the bytes and add record numbers. That is cheap, and preserves any fields that
a newer version has added.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

import msgspec
from msgspec import Struct, field

ROOT: Final = "root"
OK: Final = "ok"
REFUSED: Final = "refused"


class Actor(Struct, frozen=True, omit_defaults=True, gc=False):
    """The caller. `user` is a user's name, "root", "node:NAME", or "" for a caller without a certificate.

    `source` is the caller's IP address, or the name of the manager whose unix socket was used.
    """

    user: str = ""
    source: str = field(default="", name="from")
    user_id: str = ""
    key_id: str = ""
    node_id: str = ""


class Origin(Actor, frozen=True, omit_defaults=True, gc=False, kw_only=True):
    """The fields shared by one call's records. `manager` wrote them; `count` is the number of suppressed refusals."""

    time: datetime
    manager: str
    result: str
    reason: str = ""
    count: int = 0


class Operation(Struct, frozen=True, omit_defaults=True, gc=False):
    """An action on an object. `fields` names the fields that changed.

    `also` lists the other objects that the same write changed, and `omitted` counts those left out of that list.
    """

    action: str
    object: str = ""
    id: str = ""
    fields: tuple[str, ...] = ()
    also: "tuple[Operation, ...]" = ()
    omitted: int = 0


class Record(Origin, frozen=True, omit_defaults=True, gc=False, kw_only=True):
    """A decoded line. `number` counts the records of one log; `index` is the Raft index, or 0 in a local log."""

    number: int
    index: int = 0
    action: str
    object: str = ""
    id: str = ""
    fields: tuple[str, ...] = ()
    also: tuple[Operation, ...] = ()
    omitted: int = 0


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Record)


def encode_records(origin: Origin, operations: Sequence[Operation]) -> bytes:
    """Return one record for each operation, in the compact form that `to_lines` expands."""
    return _encoder.encode_lines((origin, *operations))


def to_lines(encoded: bytes, *, first_number: int, index: int) -> list[bytes]:
    """Return the records of `encode_records` as numbered lines, each with its line end."""
    origin, *operations = encoded.splitlines()
    common = (b'"index":%d,' % index if index else b"") + origin[1:-1]
    return [
        b'{"number":%d,%b,%b\n' % (number, common, operation[1:])
        for number, operation in enumerate(operations, first_number)
    ]


def parse_line(line: bytes) -> Record | None:
    """Return the line's record, or None if the line is damaged."""
    try:
        record = _decoder.decode(line)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return None
    return record if 0 < record.number < 1 << 63 and record.time.tzinfo is not None else None
