"""Exec instances, from their creation until some time after they exit. As in dockerd, they are kept only in memory."""

import time
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from pyswarm.proto.errors import NotFound, ResourceExhausted

if TYPE_CHECKING:
    from pyswarm.engine.streams.call import ProcessCall
    from pyswarm.proto.v1.runtime_pb2 import ExecConfig

BYTES_MAX: Final = 8 << 20
"""The size limit for all exec instances together. The oldest that are not running are evicted to make room."""

ENDED_SECONDS: Final = 600.0
"""How long an exec that has ended can be inspected. dockerd forgets it after 5 to 10 minutes."""

_RECORD_BYTES: Final = 1024


@dataclass(kw_only=True)
class Exec:
    """`call` is set while the process runs, and until its output has been relayed."""

    config: "ExecConfig"
    streams: tuple[int, ...]
    keys: bytes
    was_started: bool = False
    started_at: float = 0.0
    call: "ProcessCall | None" = None
    pid: int = 0
    exit_code: int | None = None

    @property
    def is_running(self) -> bool:
        return self.call is not None and self.exit_code is None


class Execs:
    def __init__(self) -> None:
        self._by_id: dict[str, tuple[Exec, int]] = {}
        self._by_container: dict[str, dict[str, Exec]] = {}
        self._ended_at = OrderedDict[str, float]()
        self._bytes = 0

    def add(self, instance: Exec) -> None:
        """Raises ResourceExhausted."""
        while self._ended_at and next(iter(self._ended_at.values())) < time.monotonic() - ENDED_SECONDS:
            self._remove(next(iter(self._ended_at)))
        size = _RECORD_BYTES + instance.config.ByteSize()
        while self._bytes + size > BYTES_MAX:
            self._evict_oldest()
        self._by_id[instance.config.id] = instance, size
        self._by_container.setdefault(instance.config.container, {})[instance.config.id] = instance
        self._bytes += size

    def end(self, instance: Exec, exit_code: int) -> None:
        instance.call, instance.exit_code = None, exit_code
        if instance.config.id in self._by_id:  # it may have been evicted just before its start
            self._ended_at[instance.config.id] = time.monotonic()

    def get(self, exec_id: str) -> Exec:
        if exec_id not in self._by_id:
            raise NotFound(f"No such exec instance: {exec_id}")
        return self._by_id[exec_id][0]

    def ids_of(self, container_id: str) -> list[str]:
        """Return the ids of a container's execs that have not exited. `container_id` is the runtime's id."""
        execs = self._by_container.get(container_id, {})
        return [exec_id for exec_id, instance in execs.items() if instance.is_running or not instance.was_started]

    def _evict_oldest(self) -> None:
        oldest = next((exec_id for exec_id, (instance, _) in self._by_id.items() if instance.call is None), None)
        if oldest is None:
            raise ResourceExhausted(f"too many running execs: the limit is {len(self._by_id)}", remedy="Stop some.")
        self._remove(oldest)

    def _remove(self, exec_id: str) -> None:
        instance, size = self._by_id.pop(exec_id)
        self._bytes -= size
        self._ended_at.pop(exec_id, None)
        del self._by_container[instance.config.container][exec_id]
        if not self._by_container[instance.config.container]:
            del self._by_container[instance.config.container]
