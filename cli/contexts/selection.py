"""Read the selected context for advice and output. Commands without a context do not pay for importing the store."""

from typing import TYPE_CHECKING

from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import SwarmError

if TYPE_CHECKING:
    from pyswarm.cli.contexts.store import Context


def selected_context(settings: Settings) -> "Context | None":
    """Return None for a context that cannot be read, too: connecting through it reports why."""
    if settings.context is None:
        return None
    from pyswarm.cli.contexts.store import load_context

    try:
        return load_context(settings.context)
    except (SwarmError, OSError):
        return None
