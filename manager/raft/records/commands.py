"""Log entry encoding: proposal batches and membership changes as command bytes (pure).

A command is one type byte defined by the core (regular, no-op, membership) and a body in our encoding. The core expects
to pickle bodies; core.py substitutes these functions, so nothing is ever unpickled.

An address change is a regular command to the core, because the voters stay the same.
"""

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec import Struct

from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import UNREADABLE, BadMessage

REGULAR = 0
NOOP = 1
MEMBERSHIP = 2
"""Command types of the core; 3 (its code version switch) is never used."""

NOOP_COMMAND = bytes([NOOP])
_BATCH_MARK = b"\x00"
_MOVE_MARK = b"\x01"
"""First bytes of the body of a regular command; no membership change begins with one of them."""


class MemberChange(Struct, frozen=True, array_like=True):
    kind: Literal["add", "rem", "move"]
    member: Member


_BATCH = bytes([REGULAR]) + _BATCH_MARK
_MOVE = bytes([REGULAR]) + _MOVE_MARK
_MEMBERSHIP = bytes([MEMBERSHIP])

_encoder = msgspec.msgpack.Encoder()
_batch_decoder = msgspec.msgpack.Decoder(tuple[bytes, ...])
_batch_checker = msgspec.msgpack.Decoder(tuple[memoryview, ...])
"""Validates the same format without copying."""

_change_decoder = msgspec.msgpack.Decoder(MemberChange)


def encode_batch(payloads: Sequence[bytes]) -> bytes:
    """Return the regular command that carries proposals."""
    return _BATCH + _encoder.encode(payloads)


def decode_batch(command: bytes) -> tuple[bytes, ...]:
    """Return the proposals that a regular command carries; a move carries none. Raises BadMessage."""
    if command[1:2] == _MOVE_MARK:
        return ()
    try:
        return _batch_decoder.decode(memoryview(command)[len(_BATCH) :])
    except UNREADABLE as error:
        raise BadMessage(f"an entry of the log cannot be read: {error}") from error


def encode_change(change: MemberChange) -> bytes:
    """Return the body of a membership command."""
    return _encoder.encode(change)


def encode_move(member: Member) -> bytes:
    """Return the body of the regular command that records `member`'s new address."""
    return _MOVE_MARK + _encoder.encode(MemberChange("move", member))


def decode_change(body: bytes) -> MemberChange:
    """Raises BadMessage."""
    try:
        return _change_decoder.decode(body)
    except UNREADABLE as error:
        raise BadMessage(f"a membership change in the log cannot be read: {error}") from error


def change_in(command: bytes) -> MemberChange | None:
    """Return the membership or address change that a command makes, or None if it makes neither."""
    prefix = command[:2]
    if prefix == _BATCH:
        return None
    if prefix[:1] == _MEMBERSHIP:
        return decode_change(command[1:])
    return decode_change(command[2:]) if prefix == _MOVE else None


def check(command: bytes) -> None:
    """Raise BadMessage for a command that the core could not apply."""
    prefix = command[:2]
    if prefix == _BATCH:
        try:
            _batch_checker.decode(memoryview(command)[len(_BATCH) :])
        except UNREADABLE as error:
            raise BadMessage(f"an entry of the log cannot be read: {error}") from error
    elif change_in(command) is None and command != NOOP_COMMAND:
        raise BadMessage(f"an entry of the log has the unknown type {prefix[:1].hex()}")
