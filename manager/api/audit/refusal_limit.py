"""Rate-limit audit records of refusals (pure). The caller calls `end_window` once a second."""

from dataclasses import dataclass
from typing import Final

from pyswarm.common.audit_record import Actor

REFUSALS_PER_WINDOW: Final = 10
"""How many refusals of one caller are recorded individually. Further refusals are only counted."""

CALLERS_PER_WINDOW: Final = 100
"""The most callers that are tracked separately. The refusals of any others are counted together."""

OTHER_CALLERS: Final = Actor(source="others")


@dataclass
class _Tally:
    actor: Actor
    refusals: int = 0


class RefusalLimit:
    def __init__(self) -> None:
        self._tallies: dict[str, _Tally] = {}
        self._other_refusals = 0

    @property
    def is_idle(self) -> bool:
        return not self._tallies

    def admit(self, actor: Actor) -> bool:
        """Count a refusal, and return whether it gets a record of its own."""
        caller = actor.user_id or actor.node_id or actor.source
        tally = self._tallies.get(caller)
        if tally is None:
            if len(self._tallies) >= CALLERS_PER_WINDOW:
                self._other_refusals += 1
                return False
            tally = self._tallies[caller] = _Tally(actor)
        tally.refusals += 1
        return tally.refusals <= REFUSALS_PER_WINDOW

    def end_window(self) -> list[tuple[Actor, int]]:
        """Return how many refusals of each caller got no record, and start again."""
        counts = [(tally.actor, tally.refusals - REFUSALS_PER_WINDOW) for tally in self._tallies.values()]
        counts.append((OTHER_CALLERS, self._other_refusals))
        self._tallies, self._other_refusals = {}, 0
        return [(actor, count) for actor, count in counts if count > 0]
