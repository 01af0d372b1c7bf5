"""InstallSnapshot streams: send a snapshot, as numbered chunks, to a follower that is behind the leader's log.

The sender keeps a few chunks in flight and continues as they are acknowledged. The receiver accepts chunk n + 1 only
after chunk n of the same stream, so a reconnect can never splice two snapshots. If the link breaks, the sender probes
how far the receiver got and resumes from there. The receiver writes to a temporary file; the follower's engine syncs,
restores and publishes it before the follower reports it as installed.
"""

import math
from collections import deque
from collections.abc import Callable

from pyswarm.manager.raft.disk.snapshots import (
    END,
    SnapshotHeader,
    SnapshotReader,
    SnapshotStore,
    SnapshotWriter,
    decode_header,
    encode_header,
)
from pyswarm.manager.raft.records.codec import SnapshotChunk
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules
from pyswarm.proto.errors import Internal

RunInThread = Callable[[Callable[[], None]], None]
"""Runs work in a thread, in submission order, and wakes the engine when it is done."""

INFLIGHT_CHUNKS_MAX = 16
STALLED_SECONDS = 5.0
"""A stream with no reply for this long is abandoned, and a new one begins."""

CONFIRM_SECONDS = 1.0
"""How often a follower that has all chunks is probed for whether they are installed."""


class FramePrefetcher:
    """Prefetches the newest snapshot's frames in a thread, because the disk may be slow."""

    def __init__(self, store: SnapshotStore, run_in_thread: RunInThread) -> None:
        self._store = store
        self._run_in_thread = run_in_thread
        self._reader: SnapshotReader | None = None
        """Used only by the reader thread."""
        self.header: SnapshotHeader | None = None
        """None until the first frame has been read."""
        self._frames: deque[bytes] = deque()
        self._is_reading = False
        self._failure: Exception | None = None

    def next(self) -> bytes | None:
        """Return the next frame, or None while it is being read. Raises the error if reading failed."""
        is_all_read = bool(self._frames) and self._frames[-1].startswith(END)
        if len(self._frames) <= INFLIGHT_CHUNKS_MAX // 2 and not (self._is_reading or self._failure or is_all_read):
            self._is_reading = True
            self._run_in_thread(self._read)
        if self._frames:
            return self._frames.popleft()
        if self._failure is not None:
            raise self._failure
        return None

    def close(self) -> None:
        self._run_in_thread(self._close)

    def _read(self) -> None:
        try:
            if self._reader is None:
                self._open()
            assert self._reader is not None
            while len(self._frames) < INFLIGHT_CHUNKS_MAX and (frame := self._reader.next_frame()) is not None:
                self._frames.append(frame)
        except Exception as failure:  # noqa: BLE001 - raised to the caller of `next`
            self._failure = failure
        finally:
            self._is_reading = False

    def _open(self) -> None:
        newest = self._store.open_newest()
        if newest is None:
            raise Internal("a follower needs a snapshot, but there is none although the log was compacted")
        self.header, self._reader = newest
        self._frames.append(encode_header(self.header))

    def _close(self) -> None:
        if self._reader is not None:
            self._reader.close()


class SnapshotSender:
    def __init__(self, frames: FramePrefetcher, *, stream: int, now: float) -> None:
        self.stream = stream
        self._frames = frames
        self._number = 0
        self._received = 0
        self._in_flight: deque[SnapshotChunk] = deque()
        self._is_sent = False
        self.is_disconnected = False
        """The link broke: in-flight chunks may be lost, and the follower has not yet reported how far it got."""
        self._is_probed = False
        """The follower was probed since its link broke, or since it received all chunks."""
        self._progressed_at = now
        self._probed_at = now

    @property
    def header(self) -> SnapshotHeader | None:
        """None as long as nothing was sent."""
        return self._frames.header

    def next_chunks(self, term: int, now: float) -> list[SnapshotChunk]:
        """Return the chunks that have been read and may be sent now. Raises OSError, RaftSnapshotDamaged."""
        chunks: list[SnapshotChunk] = []
        while not self.is_disconnected and not self._is_sent and self._number - self._received < INFLIGHT_CHUNKS_MAX:
            data = self._frames.next()
            if data is None:
                self._progressed_at = now  # a slow local read is not a stalled follower
                break
            self._is_sent = data.startswith(END)
            chunks.append(SnapshotChunk(term, self.stream, self._number, self._is_sent, data))
            self._number += 1
        self._in_flight += chunks
        return chunks

    def link_lost(self) -> None:
        """Probe the follower as soon as there is a link again, however long that takes."""
        self.is_disconnected, self._is_probed = True, False
        self._probed_at, self._progressed_at = -math.inf, math.inf

    def probe(self, term: int, now: float) -> SnapshotChunk | None:
        """Return the first chunk again when it is time to probe how many have arrived, or whether they are installed.

        The follower reports installation only once, and that reply may be lost with its stream while the leader's
        stream survives. In response to a first chunk, a follower that already has the snapshot repeats the report, and
        one that is receiving or installing it reports its progress.
        """
        is_due = (self.is_disconnected or self._is_all_received) and now - self._probed_at >= CONFIRM_SECONDS
        if self.header is None or not is_due:
            return None
        self._probed_at, self._is_probed = now, True
        self._progressed_at = min(self._progressed_at, now)
        return SnapshotChunk(term, self.stream, 0, False, encode_header(self.header))

    def acknowledged(self, received: int, now: float) -> list[SnapshotChunk]:
        """Record how many chunks have arrived; return those to resend because the link broke."""
        if received > self._received:
            self._received = received
            if not self.is_disconnected:
                self._progressed_at = self._probed_at = now
        while self._in_flight and self._in_flight[0].number < received:
            self._in_flight.popleft()
        if not self.is_disconnected or not self._is_probed:
            return []  # a reply from before the link broke does not cover chunks that were in flight
        self.is_disconnected = False
        self._progressed_at = now
        return list(self._in_flight)

    def has_follower_restarted(self, received: int) -> bool:
        """Whether the follower started over on receiving the probe, which means that it was restarted."""
        return self._is_probed and received == 1 < self._received

    @property
    def _is_all_received(self) -> bool:
        return self._is_sent and self._received == self._number

    def heard(self, now: float) -> None:
        """Record that the follower is alive, which is all it can report while it syncs and restores the snapshot."""
        if self._is_all_received:
            self._progressed_at = now

    def discount_stall(self, seconds: float, now: float) -> None:
        """Do not count a stall of the leader against the follower, whose replies may be waiting unread."""
        if self._progressed_at < now:  # it is infinite while there is no link
            self._progressed_at = min(self._progressed_at + seconds, now)

    def is_stalled(self, now: float) -> bool:
        return now - self._progressed_at > STALLED_SECONDS

    def close(self) -> None:
        self._frames.close()


class SnapshotReceiver:
    """Receives one stream at a time; a newer stream replaces a partly received one."""

    def __init__(self, store: SnapshotStore, *, rules: Rules = ALL_RULES) -> None:
        self._checks_order = rules.check_chunk_order
        self._store = store
        self._stream: int | None = None
        self._writer: SnapshotWriter | None = None
        self.header: SnapshotHeader | None = None
        self.received = 0

    def begins(self, chunk: SnapshotChunk) -> SnapshotHeader | None:
        """Return the header if `chunk` begins a new stream. Raises RaftSnapshotDamaged."""
        return decode_header(chunk.data) if chunk.number == 0 and chunk.stream != self._stream else None

    def start(self, chunk: SnapshotChunk, header: SnapshotHeader) -> None:
        """Start writing the stream that `chunk` opens."""
        self.abort()
        self._writer = self._store.new_writer(header)
        self._stream = chunk.stream
        self.header = header
        self.received = 1

    def take(self, chunk: SnapshotChunk) -> bool:
        """Write `chunk` if it is the next one; return whether the snapshot is now complete.

        Raises:
            RaftSnapshotDamaged: the frame is not valid at this position.
        """
        is_next = chunk.stream == self._stream and chunk.number == self.received
        if self._writer is None or (self._checks_order and not is_next):
            return False
        self._writer.add(chunk.data)
        self.received += 1
        return chunk.is_last

    def is_current(self, chunk: SnapshotChunk) -> bool:
        return chunk.stream == self._stream

    def hand_over(self) -> tuple[SnapshotHeader, SnapshotWriter]:
        """Pass the complete snapshot to the caller, to be synced and published."""
        assert self._writer is not None
        assert self.header is not None
        writer, self._writer = self._writer, None
        return self.header, writer

    def abort(self) -> None:
        if self._writer is not None:
            self._writer.abort()
            self._writer = None
        self._stream = None
        self.header = None
        self.received = 0
