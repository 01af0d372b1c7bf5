"""Changes (create, update, delete, expect) and plans, the output of a decision (pure).

Each change names the version that it was based on, which is checked again when the entry is applied. If any check in an
entry fails, none of its changes takes effect, and the writer learns which object conflicted.
"""

from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from pyswarm.manager.store.kinds import Kind
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.strict import Struct

NewId = Callable[[], str]
"""Generates the ids of new tasks."""


Stored = TypeVar("Stored", bound=Object)


class Create(Struct, frozen=True, tag="create", gc=False):
    """The object must not exist."""

    object: Object


class Update(Struct, frozen=True, tag="update", gc=False):
    """The stored object must still be at `object.version`; the stored copy gets the new version."""

    object: Object


class Delete(Struct, frozen=True, tag="delete", omit_defaults=True):
    """The object must still be at `version`; version 0 deletes it at any version, if it exists.

    The writer sets `at` once all managers can read it, as it sets `updated_at` in other changes.
    """

    kind: Kind
    id: str
    version: int = 0
    at: float = 0.0


class Expect(Struct, frozen=True, tag="expect"):
    """Nothing is written, but the object must be at `version` (0: must not exist) for the entry to apply."""

    kind: Kind
    id: str
    version: int


Change = Create | Update | Delete | Expect


class Plan(Struct, frozen=True):
    """A decision's outcome: a value that can be logged, compared and shown.

    `recheck_at` is a time (seconds since the epoch) at which the same decision may give a different result without
    any write; None if only a write can change it.
    """

    changes: tuple[Change, ...] = ()
    recheck_at: float | None = None
    why: str = ""

    def written(self, kind: type[Stored], version: int) -> Stored | None:
        """Return the first object of `kind` that this plan wrote at `version`, or None.

        API responses use this, because by the time the write returns, others may have changed or removed the object.
        """
        for change in self.changes:
            if isinstance(change, Create | Update) and isinstance(change.object, kind):
                return replace(change.object, version=version)
        return None

    def __add__(self, other: "Plan") -> "Plan":
        times = [time for time in (self.recheck_at, other.recheck_at) if time is not None]
        return Plan(
            self.changes + other.changes,
            min(times) if times else None,
            "; ".join(text for text in (self.why, other.why) if text),
        )
