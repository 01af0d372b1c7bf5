"""Decide a machine's next step towards founding or joining the cluster. Pure.

There are never two clusters: a term has one outcome, the next term begins only after a "not founded" outcome, and no
machine joins before a "founded" one. Clocks only decide how long to wait for a dead claimant.
"""

from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from pyswarm.deploy.boot.board import Claim, Outcome, Roster
from pyswarm.deploy.boot.settings import Role

CLAIM_SECONDS: Final = 180.0
"""Claim timeout of the first term. The Nth term gets N times as long, so that even slow machines eventually succeed."""


class Memory(Struct, frozen=True):
    """The state that a machine persists on its disk."""

    founding: int = 0
    """The term in which it began to found a cluster whose outcome it does not know yet."""
    was_member: bool = False
    told: str = ""
    """The signal last sent to the template: `failure` or `success`."""
    retired_in: str = ""
    """The id of the boot in which a termination notice arrived."""


@dataclass(frozen=True)
class Standing:
    """The status reported by the machine's daemons. `role` is empty outside a cluster."""

    role: str = ""
    managers: tuple[str, ...] = ()
    trouble: str = ""
    is_removed: bool = False


@dataclass(frozen=True)
class Term:
    """The machine's own term while it is founding; otherwise the first term not known to have failed."""

    number: int = 1
    claim: Claim | None = None
    outcome: Outcome | None = None


@dataclass(frozen=True)
class Seen:
    machine: str
    role: Role
    memory: Memory
    standing: Standing
    roster: Roster | None = None
    token_digest: str | None = None
    term: Term = field(default_factory=Term)


@dataclass(frozen=True)
class Stay:
    """The machine is a node; nothing to do."""


@dataclass(frozen=True)
class Wait:
    why: str


@dataclass(frozen=True)
class Stand:
    """Claim the term."""


@dataclass(frozen=True)
class Depose:
    """Record that the claim has expired."""


@dataclass(frozen=True)
class Found:
    """Create the cluster, publish its tokens, and record the outcome."""


@dataclass(frozen=True)
class Settle:
    """The cluster that this machine created is the valid one."""


@dataclass(frozen=True)
class Abandon:
    """Leave a cluster that the machine no longer belongs to, and start over."""

    why: str


@dataclass(frozen=True)
class Knock:
    """Ask for a dead manager to be removed, so that this one can join."""


@dataclass(frozen=True)
class Join:
    addresses: tuple[str, ...]


Step = Stay | Wait | Stand | Depose | Found | Settle | Abandon | Knock | Join


def decide(seen: Seen, *, now: float) -> Step:
    if seen.memory.founding:
        if seen.term.outcome is None:
            return Found()
        return Settle() if seen.term.outcome.is_founded else Abandon("it took too long to found the cluster")
    if seen.standing.is_removed:
        return Abandon("this node was removed while it was away")
    if seen.memory.was_member:
        return _as_member(seen.standing, seen.roster)
    if seen.roster is not None:
        return _join(seen, seen.roster)
    return _elect(seen, now) if seen.role == "manager" else Wait("no manager has founded the cluster yet")


def _as_member(standing: Standing, roster: Roster | None) -> Step:
    if not standing.role:
        return Wait("somebody has made this node leave, and it stays out")
    is_cut_off = standing.role == "worker" and standing.trouble
    if is_cut_off and roster is not None and roster.addresses and set(standing.managers).isdisjoint(roster.addresses):
        return Abandon("all managers that this node knew were replaced while it was away")
    return Stay()


def _join(seen: Seen, roster: Roster) -> Step:
    if seen.token_digest != roster.digest or not roster.addresses:
        return Wait("the managers have not published their token yet")
    if seen.role == "manager" and not roster.has_room and not seen.standing.role:
        return Knock()
    return Join(roster.addresses)


def _elect(seen: Seen, now: float) -> Step:
    term = seen.term
    if term.outcome is not None:
        return Wait("the cluster is founded, and no manager has said where it is")
    if term.claim is None:
        return Stand()
    if term.claim.machine == seen.machine:
        return Found()
    if now - term.claim.at > CLAIM_SECONDS * term.number:
        return Depose()
    return Wait(f"{term.claim.machine} is founding the cluster")
