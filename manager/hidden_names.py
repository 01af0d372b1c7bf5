"""Mask the names of other stacks' objects where they are inserted into messages.

A decider sees the whole cluster and does not know who will read its errors and warnings, so it passes every name that
may belong to another stack through `mask_names`. The API sets the reader (`Rights.masking_errors`).
Masking must affect only the text of a response: never base a decision on a masked name, and never store or cache it.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from pyswarm.common.specs.masking import HIDDEN

VOLUME_ERROR: Final = "an admin can see the cause with `pyswarm volume history`"
"""Replaces the errors of volume jobs for scoped users: they may name any volume, container or file of a set."""

name_filter: Final[ContextVar[Callable[[str], bool] | None]] = ContextVar("name_filter", default=None)
"""Whether the reader may see a name. None if the reader is not limited to stacks."""


def mask_names(*names: str) -> str:
    """Return the names, separated by commas, with one `HIDDEN` for all that the reader may not see."""
    is_visible = name_filter.get()
    return ", ".join(names if is_visible is None else dict.fromkeys(n if is_visible(n) else HIDDEN for n in names))


def mask_volume_error(error: str) -> str:
    return error if name_filter.get() is None else VOLUME_ERROR
