"""Look after a part of the network again and again. What a look does is the part's own."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.worker.network.health import RepairFailures

log = get_logger(__name__)

_NAMED_MAX = 12


async def keep_looking(
    look: Callable[[], Awaitable[None]], *, seconds: float, at: str, failures: RepairFailures | None = None
) -> None:
    """Call `look` with pauses of `seconds` until cancelled. No failure ends it: the worker would end with it.

    `failures` holds the error for as long as the latest call has failed.
    """
    failures = failures or RepairFailures()
    fault = ""
    while True:
        await asyncio.sleep(seconds)
        try:
            await look()
        except (SwarmError, OSError) as error:
            log.warning(f"{at} cannot be looked at or restored now", reason=str(error))
            failures.record(at, error)
        except Exception as error:
            if repr(error) != fault:
                log.exception(f"the look at {at} is broken: please report this")
            fault = repr(error)
            failures.record(at, error)
        else:
            failures.clear(at)


def run_all(*steps: Callable[[], None]) -> None:
    """Run every step, also after one has failed, and then raise the first SwarmError or OSError."""
    errors: list[SwarmError | OSError] = []
    for step in steps:
        try:
            step()
        except (SwarmError, OSError) as error:
            errors.append(error)
    if errors:
        raise errors[0]


def log_restored(pieces: Sequence[str], **fields: str) -> None:
    """Log the pieces of kernel state that were restored, if there are any. `fields` say where they are."""
    if pieces:
        more = f" and {len(pieces) - _NAMED_MAX} more" if len(pieces) > _NAMED_MAX else ""
        what = ", ".join(pieces[:_NAMED_MAX]) + more
        log.warning("restored network state that another program changed", restored=what, **fields)
