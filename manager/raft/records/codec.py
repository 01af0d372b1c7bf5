"""Raft messages and their wire encoding: length-prefixed msgpack of typed records. Nothing else is ever decoded.

Every Raft message carries the sender's term. An entry is (command, index, term), in the core's field order; commands
are opaque here (commands.py). guard.py handles the messages.
"""

from collections.abc import Iterator

import msgspec
from msgspec import Struct

from pyswarm.common import previous_release
from pyswarm.manager.raft.port import Member
from pyswarm.proto.errors import InvalidArgument

FRAME_BYTES_MAX = 12 * 1024 * 1024
"""Largest frame on a stream: the largest batch of entries (4 MiB plus one entry), with a margin."""

LENGTH_BYTES = 4

BUFFER_BYTES = 64 * 1024
"""Initial size of a stream's receive buffer, which grows with the frames."""

RETAINED_BUFFER_BYTES_MAX = 1024 * 1024
"""A larger buffer is released once it is empty."""

Entry = tuple[bytes, int, int]
"""Command, index, term."""


UNREADABLE = (msgspec.MsgspecError, ValueError, OverflowError, RecursionError)
"""All exceptions from decoding untrusted bytes; invalid UTF-8 raises a plain ValueError."""


class BadMessage(InvalidArgument):
    """A peer sent something that no pyswarm version sends; its connection is closed."""

    remedy = "All managers of a cluster must run compatible versions."


class ClockSample(Struct, frozen=True, array_like=True, tag="clock"):
    """The sender's system clock, and its cluster time once that is established (manager/core/clock/).

    Not part of Raft.
    """

    system_time: float
    cluster_time: float | None = None


class PeerAddresses(Struct, frozen=True, array_like=True, tag="addresses"):
    """The Raft addresses to which the sender has links. Not part of Raft: see addresses.py."""

    raft_addrs: tuple[str, ...]


class Hello(Struct, frozen=True, array_like=True, tag="hello"):
    """The first frame of every stream: the dialling member, and the raft id that it expects to reach."""

    protocol: int
    sender: Member
    receiver_raft_id: str
    clock: ClockSample | None = None
    takes_addresses: bool = previous_release.PEERS_NEED_CAPABILITY_FLAGS
    is_introduction: bool = False
    """The stream only announces the sender's address, and carries no messages."""


class Removed(Struct, frozen=True, array_like=True, tag="removed"):
    """The only frame ever sent to the dialling side: its node was removed from the cluster. It ends the stream."""

    node_id: str


class Append(Struct, frozen=True, array_like=True, tag="append"):
    """AppendEntries, after (`prev_index`, `prev_term`). `sequence` numbers this leader's appends to this follower."""

    term: int
    sequence: int
    commit: int
    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...] = ()


class AppendReply(Struct, frozen=True, array_like=True, tag="append-reply"):
    """On success, the follower has durably stored all entries before `next_index`, as sent by the leader of `term`.
    Otherwise the leader must retry from `next_index`. `sequence` is that of the append being answered.
    """

    term: int
    sequence: int
    next_index: int
    is_success: bool


class Heartbeat(Struct, frozen=True, array_like=True, tag="heartbeat"):
    """A heartbeat, which requests a reply. `round` is the number that reads wait for; `match` is the index that the
    receiver has acknowledged to this leader.
    """

    term: int
    round: int
    match: int = 0


class HeartbeatReply(Struct, frozen=True, array_like=True, tag="heartbeat-reply"):
    term: int
    round: int


class VoteRequest(Struct, frozen=True, array_like=True, tag="vote-request"):
    """With `is_transfer`, the leader itself asked for this election, so voters ignore leader stickiness."""

    term: int
    last_index: int
    last_term: int
    is_transfer: bool = False


class Vote(Struct, frozen=True, array_like=True, tag="vote"):
    term: int


class PreVoteRequest(Struct, frozen=True, array_like=True, tag="pre-vote-request"):
    """Asks whether the receiver would vote for the sender in `term`. Changes no state at either end."""

    term: int
    last_index: int
    last_term: int


class PreVote(Struct, frozen=True, array_like=True, tag="pre-vote"):
    term: int
    is_granted: bool


class TermNotice(Struct, frozen=True, array_like=True, tag="term-notice"):
    """The reply to a message of an older term; carries the current term."""

    term: int


class TimeoutNow(Struct, frozen=True, array_like=True, tag="timeout-now"):
    """Leadership transfer: the receiver must campaign at once."""

    term: int


class SnapshotChunk(Struct, frozen=True, array_like=True, tag="snapshot-piece"):
    """Chunk `number` (from 0) of the snapshot sent as `stream`; chunk 0 is its header."""

    term: int
    stream: int
    number: int
    is_last: bool
    data: bytes


class SnapshotReply(Struct, frozen=True, array_like=True, tag="snapshot-reply"):
    """`received` chunks of `stream` have arrived. A nonzero `installed_index` is durably held by the follower."""

    term: int
    stream: int
    received: int
    installed_index: int = 0


Message = (
    Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | VoteRequest
    | Vote
    | PreVoteRequest
    | PreVote
    | TermNotice
    | TimeoutNow
    | SnapshotChunk
    | SnapshotReply
)

Frame = Hello | Removed | ClockSample | PeerAddresses | Message

_encoder = msgspec.msgpack.Encoder()
_decoder: "msgspec.msgpack.Decoder[Frame]" = msgspec.msgpack.Decoder(Frame)


def encode_frame(message: Frame) -> bytes:
    """Return the encoded message with its length prefix."""
    # Not `encode_into`: its buffer grows by reallocation, which for a large message costs more than all of the rest.
    content = _encoder.encode(message)
    return len(content).to_bytes(LENGTH_BYTES, "big") + content


def decode(data: bytes | memoryview) -> Frame:
    """Raises BadMessage."""
    try:
        return _decoder.decode(data)
    except UNREADABLE as error:
        raise BadMessage(f"failed to decode a Raft message: {error}") from error


class FrameReader:
    """Split a stream into frames, in place: data is received into `writable_buffer`. Holds one incomplete frame."""

    def __init__(self) -> None:
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._start = 0
        self._end = 0
        self._missing = 0
        """Bytes that the incomplete frame still lacks, as far as that is known."""

    def writable_buffer(self, size: int) -> memoryview:
        """Return a buffer with space for at least `size` bytes. Call `received` after filling it."""
        if len(self._buffer) - self._end < size:
            pending = self._buffer[self._start : self._end]
            needed = len(pending) + max(size, self._missing)
            if len(self._buffer) < needed:
                self._buffer = memoryview(bytearray(needed))
            self._buffer[: len(pending)] = pending
            self._start, self._end = 0, len(pending)
        return self._buffer[self._end :]

    def received(self, count: int) -> Iterator[memoryview]:
        """Yield the frames completed by the next `count` bytes. Each must be consumed before the next is requested.

        Raises BadMessage for a frame that is too large.
        """
        self._end += count
        buffer, end = self._buffer, self._end
        self._missing = 0
        while end - self._start >= LENGTH_BYTES:
            begin = self._start + LENGTH_BYTES
            length = int.from_bytes(buffer[self._start : begin], "big")
            if length > FRAME_BYTES_MAX:
                raise BadMessage(f"a frame of {length} bytes exceeds {FRAME_BYTES_MAX}")
            if begin + length > end:
                self._missing = begin + length - end
                return
            self._start = begin + length
            yield buffer[begin : begin + length]
        if self._start == end:
            self._start = self._end = 0
            if len(buffer) > RETAINED_BUFFER_BYTES_MAX:
                self._buffer = memoryview(bytearray(BUFFER_BYTES))

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that `data` completes. Raises BadMessage for a frame that is too large."""
        self.writable_buffer(len(data))[: len(data)] = data
        return [bytes(frame) for frame in self.received(len(data))]
