"""Track which log lines were delivered, so that a restarted log stream repeats none (pure).

For each of a container's two streams, it records the last line's timestamp and how many lines have that timestamp.
"""

from collections.abc import Iterator

from pyswarm.proto.v1.logs_pb2 import LogMessage
from pyswarm.proto.v1.types_pb2 import LogLines

_StreamKey = tuple[str, str, str]
"""A task's id, the container's name and the stream."""


class LogDeduplicator:
    def __init__(self) -> None:
        self._last: dict[_StreamKey, tuple[float, int]] = {}
        self._to_skip: dict[_StreamKey, tuple[float, int]] = {}

    @property
    def latest(self) -> float:
        """The timestamp of the latest delivered line, or 0 if there is none."""
        return max((at for at, _ in self._last.values()), default=0.0)

    def since(self, task_id: str) -> float:
        """Return the time from which to reread a task: the earliest of its streams' last timestamps."""
        return min((at for (task, _, _), (at, _) in self._last.items() if task == task_id), default=0.0)

    def restart(self, task_id: str = "") -> None:
        """Note that reading restarts, so that the next lines may be repeats: for one task, or for all."""
        self._to_skip.update({key: last for key, last in self._last.items() if task_id in ("", key[0])})

    def filter_new(self, message: LogMessage) -> LogMessage | None:
        """Return the undelivered part of a message and mark it as delivered; None if all of it was delivered."""
        chunks = chunks_of(message)
        if not self._to_skip:
            task_id, container = message.task_id, message.container
            for chunk in chunks:
                self._record((task_id, container, chunk.stream), chunk.timestamp, chunk.data.count(b"\n") + 1)
            return message
        remaining = [filtered for chunk in chunks if (filtered := self._filter_chunk(message, chunk)) is not None]
        if not remaining:
            return None
        return with_chunks(message, remaining) if message.pieces else message

    def _filter_chunk(self, message: LogMessage, chunk: LogLines) -> LogLines | None:
        key, at = (message.task_id, message.container, chunk.stream), chunk.timestamp
        lines = chunk.data.count(b"\n") + 1
        if key in self._to_skip:
            last_at, count = self._to_skip[key]
            if at < last_at:
                return None
            if at == last_at and count:
                self._to_skip[key] = (last_at, max(0, count - lines))
                if lines <= count:
                    return None
                data = chunk.data.split(b"\n", count)[-1]
                chunk = LogLines(timestamp=at, stream=chunk.stream, data=data, is_context=chunk.is_context)
                lines -= count
            else:
                # Stop comparing once past the repeats, because a node's clock may be set back.
                del self._to_skip[key]
        self._record(key, at, lines)
        return chunk

    def _record(self, key: _StreamKey, at: float, lines: int) -> None:
        last_at, count = self._last.get(key, (at, 0))
        self._last[key] = (at, count + lines if at == last_at else lines)


def is_notice(message: LogMessage) -> bool:
    """Whether a message is about the logs, and has no line."""
    is_of_search = message.reached or message.HasField("source") or message.HasField("gap") or message.HasField("plan")
    return bool(message.note or is_of_search)


def chunks_of(message: LogMessage) -> list[LogLines]:
    """Return a message's chunks, whether or not the client requested chunked messages."""
    if message.pieces or is_notice(message):
        return list(message.pieces)
    return [LogLines(timestamp=message.timestamp, stream=message.stream, data=message.data)]


def with_chunks(message: LogMessage, chunks: list[LogLines]) -> LogMessage:
    return LogMessage(
        task_id=message.task_id,
        container=message.container,
        node_id=message.node_id,
        details=message.details,
        pieces=chunks,
    )


def split_into_lines(message: LogMessage) -> Iterator[LogMessage]:
    """Yield one message for each line of a chunked message."""
    # Parsing the shared fields takes a third of the time of setting them.
    origin, parse = with_chunks(message, []).SerializeToString(), LogMessage.FromString
    for chunk in message.pieces:
        timestamp, stream = chunk.timestamp, chunk.stream
        for data in chunk.data.split(b"\n"):
            line = parse(origin)
            line.timestamp, line.stream, line.data = timestamp, stream, data
            yield line
