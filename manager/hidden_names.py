"""Hide the name of another stack's object at the place where a message inserts it.

A decider sees the whole cluster, and does not know who reads its errors and warnings. It passes every name that may
belong to another stack through `shown`. The API says who reads (`Rights.masking_errors`). That must change only the
text of a response: never decide by the result of `shown`, and never store or cache it.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

HIDDEN: Final = "(hidden)"

VOLUME_ERROR: Final = "an admin can see the cause with `pyswarm volume history`"
"""Replaces the errors of volume jobs for scoped users: they may name any volume, container or file of a set."""

name_filter: Final[ContextVar[Callable[[str], bool] | None]] = ContextVar("name_filter", default=None)
"""Whether the reader may see a name. None if the reader is not limited to stacks."""


def shown(*names: str) -> str:
    """Return the names, separated by commas, with one `HIDDEN` for all that the reader may not see."""
    is_shown = name_filter.get()
    return ", ".join(names if is_shown is None else dict.fromkeys(each if is_shown(each) else HIDDEN for each in names))


def shown_volume_error(error: str) -> str:
    return error if name_filter.get() is None else VOLUME_ERROR
