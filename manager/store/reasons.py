"""Decide whether a structured state reason can be stored next to its message (pure)."""

from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.reasons import StateReason, Why


def storable(snapshot: Snapshot, why: Why | None) -> StateReason | None:
    """Return the reason; None for plain text, and until all managers can read reasons.

    Deciders call this, not the writer: a decider that found its reason missing from the store would write it forever.
    """
    return why if isinstance(why, StateReason) and can_store(snapshot, "StateReason") else None
