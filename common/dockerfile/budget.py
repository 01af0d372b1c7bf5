"""Limit the total work of planning one Dockerfile, so that a short file cannot tie up the runtime.

Limits on single words are not enough: variables, stages and ONBUILD triggers can repeat a word many times.
"""

from collections.abc import Collection
from typing import Final

from pyswarm.common.dockerfile.location import InvalidDockerfile, SourceLocation

EXPANDED_BYTES_MAX: Final = 16 << 20
STEPS_MAX: Final = 5_000_000
"""A step is about one character read or compared. The whole budget takes a second or two."""

_BYTES_PER_STRING: Final = 32


class BudgetExceeded(InvalidDockerfile):
    """The Dockerfile exceeds its budget. No base image could change that, so the build fails without pulling one."""


class Budget:
    """Tracks the bytes and steps used. Callers charge before doing the work whenever its size is known."""

    def __init__(self) -> None:
        self._bytes = 0
        self._steps = 0

    def charge_texts(self, texts: Collection[str], place: SourceLocation) -> None:
        """Count strings that the plan creates. Raises BudgetExceeded."""
        # Python stores up to four bytes for each character of a string that is not ASCII.
        self._bytes += sum(_BYTES_PER_STRING + len(text) * (1 if text.isascii() else 4) for text in texts)
        if self._bytes > EXPANDED_BYTES_MAX:
            raise BudgetExceeded(
                place.show(f"the instructions up to here expand to more than {EXPANDED_BYTES_MAX >> 20} MiB in total"),
                remedy="Keep large values in files and COPY them: every RUN and every stage repeats all variables.",
            )

    def charge_steps(self, count: int, place: SourceLocation) -> None:
        """Raises BudgetExceeded."""
        self._steps += count
        if self._steps > STEPS_MAX:
            raise BudgetExceeded(
                place.show(f"the instructions up to here take more than {STEPS_MAX:,} steps to expand and match"),
                remedy="Use shorter values and patterns in ${a#b} and the like, and fewer paths, mounts and ports.",
            )
