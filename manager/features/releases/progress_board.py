"""Pass the progress of releases from the leader's loop to the clients that watch them."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from pyswarm.common.rules.convergence.model import ServiceProgress

_STACKS_SHOWN_MAX: Final = 1000


class ProgressBoard:
    """The progress of the releases under way, for the clients that watch them. Only the leader's memory has it."""

    def __init__(self) -> None:
        self._progress: dict[str, tuple[int, Sequence[ServiceProgress]]] = {}
        self._watchers: dict[str, set[asyncio.Event]] = {}

    def progress(self, stack: str, number: int) -> Sequence[ServiceProgress]:
        shown, progress = self._progress.get(stack, (0, ()))
        return progress if shown == number else ()

    def publish(self, stack: str, number: int, progress: Sequence[ServiceProgress]) -> None:
        """The last progress of a finished release stays for its client, until others push it out."""
        self._progress.pop(stack, None)
        self._progress[stack] = number, progress
        if len(self._progress) > _STACKS_SHOWN_MAX:
            del self._progress[next(iter(self._progress))]
        self.notify(stack)

    def notify(self, stack: str) -> None:
        for event in self._watchers.get(stack, ()):
            event.set()

    @contextmanager
    def watching(self, stack: str) -> Iterator[asyncio.Event]:
        event, watchers = asyncio.Event(), self._watchers.setdefault(stack, set())
        watchers.add(event)
        try:
            yield event
        finally:
            watchers.discard(event)
            if not watchers:
                del self._watchers[stack]
