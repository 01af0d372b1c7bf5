"""Decide from probes and their answers which peers are unreachable, with hysteresis (pure).

An answer needs both directions, so a loss in one direction is noticed at both ends. rounds.py reports failed peers
to the user and therefore waits much longer; this module only steers new connections.
"""

from collections.abc import Container
from dataclasses import dataclass

from pyswarm.worker.network.model.peer_paths import PeerPath

MISSES_UNREACHABLE = 3
"""Consecutive unanswered probes after which new connections avoid a peer."""

MISSES_SILENT = 5
"""Consecutive unanswered probes after which a peer counts towards this node's isolation."""

ANSWERS_TO_RECOVER = 3
"""Consecutive answers after which a peer is used again. Each relapse doubles the number."""

_ANSWERS_TO_RECOVER_MAX = 24
_ANSWERS_TO_FORGET_RELAPSES = 2 * _ANSWERS_TO_RECOVER_MAX


@dataclass
class _History:
    awaits_answer: bool = False
    misses: int = 0
    answers: int = 0
    answers_to_recover: int = 0
    """0 while there was no recent outage."""


class Reachability:
    """A peer is reachable until probes show otherwise."""

    def __init__(self) -> None:
        self.unreachable: set[PeerPath] = set()
        self.silent: set[PeerPath] = set()
        self._histories: dict[PeerPath, _History] = {}

    def retain(self, paths: Container[PeerPath]) -> None:
        """Forget all other paths."""
        self._histories = {path: history for path, history in self._histories.items() if path in paths}
        self.unreachable &= self._histories.keys()
        self.silent &= self._histories.keys()

    def record_probe(self, path: PeerPath) -> None:
        """A probe is being sent, so the previous one is lost unless it was answered."""
        history = self._histories.setdefault(path, _History())
        if history.awaits_answer:
            history.misses, history.answers = history.misses + 1, 0
        history.awaits_answer = True
        if history.misses >= MISSES_UNREACHABLE and path not in self.unreachable:
            self.unreachable.add(path)
            doubled = 2 * history.answers_to_recover or ANSWERS_TO_RECOVER
            history.answers_to_recover = min(doubled, _ANSWERS_TO_RECOVER_MAX)
        if history.misses >= MISSES_SILENT:
            self.silent.add(path)

    def record_answer(self, path: PeerPath) -> None:
        """Only the first answer to a probe counts: several kinds are sent together."""
        history = self._histories.get(path)
        if history is None or not history.awaits_answer:
            return
        history.awaits_answer, history.misses, history.answers = False, 0, history.answers + 1
        self.silent.discard(path)
        if history.answers >= history.answers_to_recover:
            self.unreachable.discard(path)
        if history.answers >= _ANSWERS_TO_FORGET_RELAPSES:
            history.answers_to_recover = 0
