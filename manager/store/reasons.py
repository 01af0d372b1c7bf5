"""Decide whether a structured state reason can be stored next to its message (pure)."""

from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.reasons import StateReason, Why


def storable(snapshot: Snapshot, why: Why | None) -> StateReason | None:
    """Return `why` if it is a structured reason and all managers can read those; otherwise return None.

    The code that builds a plan must call this. If the store's writer dropped the reason instead, that code would find
    it missing and write it again forever.
    """
    return why if isinstance(why, StateReason) and can_store(snapshot, "StateReason") else None
