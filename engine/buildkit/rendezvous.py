"""Rendezvous between a client's connections: one registers a value and another waits for it, in either order."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from pyswarm.proto.errors import AlreadyExists, InvalidArgument, NotFound

if TYPE_CHECKING:
    from pyswarm.engine.buildkit.job import Job
    from pyswarm.engine.buildkit.session import Session

LOOKUP_TIMEOUT_SECONDS: Final = 15.0

T = TypeVar("T")


class Rendezvous(Generic[T]):
    def __init__(self, what: str) -> None:
        self._what = what
        self._changed = asyncio.Event()
        self.entries: dict[str, T] = {}

    def check_unused(self, key: str) -> None:
        if not key:
            raise InvalidArgument(f"the {self._what} has no id", remedy="This is a bug in the client.")
        if key in self.entries:
            raise AlreadyExists(f"{self._what} {key[:80]!r} already exists", remedy="Use a unique id.")

    def offer(self, key: str, value: T) -> None:
        self.check_unused(key)
        self.entries[key] = value
        self._changed.set()
        self._changed = asyncio.Event()

    @contextmanager
    def registered(self, key: str, value: T) -> Iterator[None]:
        self.offer(key, value)
        try:
            yield
        finally:
            del self.entries[key]

    async def find(self, key: str) -> T:
        """Wait for the key to be registered. Raises NotFound on timeout."""
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_SECONDS):
                while key not in self.entries:
                    await self._changed.wait()
        except TimeoutError:
            remedy = "A proxy in front of the Docker API must send all of a client's connections to the same node."
            raise NotFound(
                f"timed out: the BuildKit client has not opened its {self._what} {key[:80]!r}", remedy=remedy
            ) from None
        return self.entries[key]


@dataclass(frozen=True)
class BuildKitState:
    """The API server's BuildKit state. `builds` and `uploads` are for builds through `POST /build`."""

    sessions: Rendezvous["Session"] = field(default_factory=lambda: Rendezvous("session"))
    builds: Rendezvous["Job"] = field(default_factory=lambda: Rendezvous("build"))
    uploads: Rendezvous[Callable[[], AsyncIterator[bytes]]] = field(default_factory=lambda: Rendezvous("upload"))
