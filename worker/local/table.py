"""The index of this node's standalone containers by id and name, backed by the journal."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field

from msgspec.structs import replace

from pyswarm.proto.codec.name_resolution import (
    Candidate,
    resolve,
)
from pyswarm.proto.errors import MAKE_ROOM, AlreadyExists, NotFound, ResourceExhausted
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.own_containers import OwnSpec
from pyswarm.worker.local.journal import Journal, Kept
from pyswarm.worker.local.life import Phase, Seen, Standing, has_policy

log = get_logger(__name__)


@dataclass(eq=False, slots=True)
class Entry:
    """One container. Hold its `lock` to change it, or to call the runtime or the network about it."""

    kept: Kept
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    seen: Seen = field(default_factory=Seen)
    news: Seen | None = None
    """The latest event from the runtime's watch. It may be older than `observed`, which may come from a response."""
    is_doubted: bool = True
    """`observed` may be out of date: the runtime has to be queried."""
    may_be_starting: bool = True
    """The runtime may be executing a start whose response is lost: the last worker's, or one that timed out."""
    is_created: bool = True
    is_lost: bool = False
    """The runtime does not have it any more."""
    is_gone: bool = False
    is_due: bool = False
    """A reconciliation is scheduled."""
    is_started_by_policy: bool = False
    """A start by the restart policy is in progress."""
    restarts_asked: int = 0
    timer: asyncio.TimerHandle | None = None
    exits: set[asyncio.Future[int]] = field(default_factory=set)
    removals: set[asyncio.Future[int]] = field(default_factory=set)
    """Callers waiting for its next exit, and for its removal; they get its exit code."""

    @property
    def id(self) -> str:
        return self.kept.id

    @property
    def spec(self) -> OwnSpec:
        return self.kept.spec

    @property
    def standing(self) -> Standing:
        return self.kept.standing

    @property
    def is_restarting(self) -> bool:
        """True until it runs again: a client that saw `exited` in between would assume that it will not be
        restarted.
        """
        return self.standing.phase is Phase.WAITING or self.is_started_by_policy


class Table:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self.by_id = {kept.id: Entry(kept) for kept in journal.load()}
        self.by_name = {entry.spec.name: entry for entry in self.by_id.values()}

    def __iter__(self) -> Iterator[Entry]:
        return iter([entry for entry in self.by_id.values() if entry.is_created])

    def find(self, container: str) -> Entry:
        """Return the container with this id, else with this name, else with this id prefix."""
        entry = self.by_id.get(container) or self.by_name.get(container.removeprefix("/"))
        if entry is None:
            match = resolve(container, [Candidate(id, each.spec.name) for id, each in self.by_id.items()])
            entry = self.by_id[match.id] if match else None
        if entry is None or not entry.is_created:
            raise not_found(container)
        return entry

    def add(self, kept: Kept) -> Entry:
        """Add a container that is about to be created, and reserve its name. Raises AlreadyExists."""
        entry = Entry(kept, is_doubted=False, may_be_starting=False, is_created=False)
        self.hold_name(entry, kept.spec.name)
        self.by_id[kept.id] = entry
        return entry

    def hold_name(self, entry: Entry, name: str) -> None:
        if (other := self.by_name.get(name)) is not None:
            raise AlreadyExists(
                f'Conflict. The container name "/{name}" is already in use by container "{other.id}". '
                "You have to remove (or rename) that container to be able to reuse that name.",
                remedy="",
            )
        self.by_name[name] = entry

    def free_name(self, entry: Entry, name: str) -> None:
        if self.by_name.get(name) is entry:
            del self.by_name[name]

    def drop(self, entry: Entry) -> None:
        entry.is_gone = True
        del self.by_id[entry.id]
        self.free_name(entry, entry.spec.name)
        self._journal.remove(entry.id)

    async def store(self, entry: Entry, spec: OwnSpec) -> None:
        """Persist a new spec, and sync it unless the container has `auto_remove`. Raises ResourceExhausted."""
        kept = replace(entry.kept, spec=spec)
        try:
            self._journal.write(kept)
            entry.kept = kept
            if not spec.auto_remove:
                await self._journal.sync(entry.id)
        except OSError as error:
            raise ResourceExhausted(
                f"container {spec.name} cannot be remembered in {self._journal.directory}: {error.strerror}",
                remedy=MAKE_ROOM,
            ) from error

    def note(self, entry: Entry, standing: Standing) -> None:
        """Set a container's state even if the write fails: on a full disk it must still be stopped and removed."""
        if standing != entry.standing:
            entry.kept = replace(entry.kept, standing=standing)
            try:
                self._journal.write(entry.kept)
            except OSError as error:
                log.warning("failed to write container state to the journal", container=entry.id, reason=error)

    async def note_for_good(self, entry: Entry, standing: Standing) -> None:
        """Like `set_state`, but also sync it if the container has a restart policy; for others it makes no
        difference.
        """
        self.note(entry, standing)
        try:
            if has_policy(entry.spec):
                await self._journal.sync(entry.id)
        except OSError as error:
            log.warning(
                "failed to sync container state; it may be lost on power failure", container=entry.id, reason=error
            )


def not_found(container: str) -> NotFound:
    return NotFound(f"No such container: {container}", remedy="`pyswarm container ls --all` lists them.")
