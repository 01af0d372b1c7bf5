"""Convert a `SwarmError` to a gRPC status and back to the same class (pure).

Statuses are plain numbers here (google/rpc/code.proto), so this module does not import gRPC; the interceptors in
`common/rpc` translate them. Metadata carries what a status cannot: the stable error code, the remedy, and a few fields
of particular errors. Keys that end in `-bin` hold UTF-8 bytes, because other metadata is ASCII only. An unknown code
from a newer peer becomes the base class of its status.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from itertools import accumulate, takewhile
from typing import Final

import msgspec

from pyswarm.proto.errors import (
    UPGRADE_REMEDY,
    AlreadyExists,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    NotLeader,
    Option,
    OutcomeUnknown,
    OutOfSequence,
    PermissionDenied,
    Reason,
    Remedy,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)

CODE_KEY: Final = "pyswarm-code"
REMEDY_KEY: Final = "pyswarm-remedy-bin"
REMEDY_PARTS_KEY: Final = "pyswarm-remedy-parts-bin"
REASON_KEY: Final = "pyswarm-reason"
SUBJECT_KEY: Final = "pyswarm-subject-bin"
LEADER_KEY: Final = "pyswarm-leader"
NODE_CONDITION_KEY: Final = "pyswarm-node-condition"

UNAUTHENTICATED: Final = 16
"""A caller without an identity; reported to the user as `PermissionDenied`."""

CANCELLED: Final = 1
DEADLINE_EXCEEDED: Final = 4
ABORTED: Final = 10
INTERNAL: Final = 13

_STATUS_OF: Final[Mapping[type[SwarmError], int]] = {
    InvalidArgument: 3,
    NotFound: 5,
    AlreadyExists: 6,
    PermissionDenied: 7,
    ResourceExhausted: 8,
    FailedPrecondition: 9,
    OutOfSequence: ABORTED,
    Internal: INTERNAL,
    Unavailable: 14,
}
"""An error's status is that of its nearest base class in this table."""

ERROR_STATUSES: Final = frozenset(_STATUS_OF.values())

_CLASS_OF_STATUS: Final[Mapping[int, type[SwarmError]]] = {
    **{status: cls for cls, status in _STATUS_OF.items()},
    CANCELLED: OutcomeUnknown,
    DEADLINE_EXCEEDED: OutcomeUnknown,
    11: InvalidArgument,  # out of range
    12: FailedPrecondition,  # unimplemented: the peer runs another version
    UNAUTHENTICATED: PermissionDenied,
}

MESSAGE_BYTES_MAX: Final = 4000
REMEDY_BYTES_MAX: Final = 2000
PARTS_BYTES_MAX: Final = 400
SUBJECT_BYTES_MAX: Final = 300
"""Limits on the encoded sizes. All metadata of a response must stay below gRPC's 8 KiB, or the status is lost at
random. Percent-encoding triples each non-ASCII byte of a message, and base64 makes a remedy a third larger.
"""


def to_status(error: SwarmError) -> tuple[int, str, tuple[tuple[str, str | bytes], ...]]:
    """Return (gRPC status number, details, trailing metadata) for `error`."""
    status = next((_STATUS_OF[cls] for cls in type(error).__mro__ if cls in _STATUS_OF), INTERNAL)
    metadata: list[tuple[str, str | bytes]] = [(CODE_KEY, error.code)]
    if error.remedy:
        metadata.append((REMEDY_KEY, _shorten(error.remedy, REMEDY_BYTES_MAX).encode()))
    has_options = any(isinstance(part, Option) for part in error.remedy_parts)
    if has_options and len(parts := msgspec.json.encode(error.remedy_parts)) <= PARTS_BYTES_MAX:
        metadata.append((REMEDY_PARTS_KEY, parts))
    if error.reason:
        metadata.append((REASON_KEY, str(error.reason)))
    if error.subject:
        metadata.append((SUBJECT_KEY, _shorten(error.subject, SUBJECT_BYTES_MAX).encode()))
    if isinstance(error, NotLeader) and error.leader:
        metadata.append((LEADER_KEY, error.leader))
    return status, _shorten(error.message, MESSAGE_BYTES_MAX, escape_bytes=3), tuple(metadata)


def from_status(code: int, details: str, metadata: Mapping[str, str | bytes]) -> SwarmError:
    """Convert a peer's status back to its error; `metadata` is the trailing metadata, by key."""
    cls = _classes().get(_text(metadata.get(CODE_KEY, ""))) or _CLASS_OF_STATUS.get(code, Internal)
    message = details or f"the peer answered with status {code} and no message"
    # Prefer the peer's remedy; without one, the class's default applies.
    remedy = _text(metadata[REMEDY_KEY]) if REMEDY_KEY in metadata else None
    if REMEDY_PARTS_KEY in metadata:
        with suppress(msgspec.DecodeError):  # parts of a kind that only a later version knows: the text says the same
            remedy = Remedy(*msgspec.json.decode(metadata[REMEDY_PARTS_KEY], type=list[str | Option]))
    if issubclass(cls, NotLeader):
        return cls(message, leader=_text(metadata.get(LEADER_KEY, "")), remedy=remedy)
    error = cls(message, remedy=remedy)
    error.reason = _text(metadata.get(REASON_KEY, ""))
    error.subject = _text(metadata.get(SUBJECT_KEY, ""))
    if error.reason == Reason.UNKNOWN_METHOD and not error.remedy:
        error.remedy = UPGRADE_REMEDY  # the peer cannot know that the method exists in a later version
    if NODE_CONDITION_KEY in metadata:
        error.node_condition = _text(metadata[NODE_CONDITION_KEY])
    return error


@cache
def _classes() -> dict[str, type[SwarmError]]:
    """Return the protocol's error classes by code. Subclasses in other packages are sent with their inherited code."""
    return {cls.code: cls for cls in _descendants(SwarmError) if cls.__module__ == SwarmError.__module__}


def _descendants(cls: type[SwarmError]) -> Iterator[type[SwarmError]]:
    for child in cls.__subclasses__():
        yield child
        yield from _descendants(child)


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode(errors="replace")


def _shorten(text: str, max_bytes: int, *, escape_bytes: int = 1) -> str:
    """Truncate the text to at most `max_bytes` encoded bytes. An escaped byte counts as `escape_bytes` bytes."""
    sizes = accumulate(1 if " " <= c <= "~" and c != "%" else escape_bytes * len(c.encode()) for c in text)
    length = sum(1 for _ in takewhile(lambda size: size <= max_bytes - 3 * escape_bytes, sizes))
    return text if length == len(text) else f"{text[:length]}…"
