"""Run a network component's check and repair periodically, and log what it restored."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.worker.network.health import RepairFailures

log = get_logger(__name__)

_NAMED_MAX = 12


async def run_periodically(
    check: Callable[[], Awaitable[None]], *, seconds: float, at: str, failures: RepairFailures | None = None
) -> None:
    """Call `check` every `seconds` until cancelled. No failure ends the loop, since that would end the worker.

    `failures` holds the error for as long as the latest call has failed.
    """
    failures = failures or RepairFailures()
    fault = ""
    while True:
        await asyncio.sleep(seconds)
        try:
            await check()
        except (SwarmError, OSError) as error:
            log.warning(f"failed to check or restore {at}", reason=str(error))
            failures.record(at, error)
        except Exception as error:
            if repr(error) != fault:
                log.exception(f"unexpected error while checking {at}: please report this")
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


def log_restored(items: Sequence[str], **fields: str) -> None:
    """Log the items of kernel state that were restored, if any. `fields` identify where they are."""
    if items:
        more = f" and {len(items) - _NAMED_MAX} more" if len(items) > _NAMED_MAX else ""
        what = ", ".join(items[:_NAMED_MAX]) + more
        log.warning("restored network state that another program changed", restored=what, **fields)
