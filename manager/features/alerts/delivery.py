"""Send a notification or a heartbeat from a child process, because Apprise blocks and would stay in memory.

Retries are left to the caller. The child's side is in sender/.
"""

import os
from typing import Final

from pyswarm.manager.child_job import ChildJobFailed, module_command, run_child_job
from pyswarm.manager.features.alerts.delivery_jobs import DeliveryJob, DeliveryResult, Message
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.model.notifications import Destination

__all__ = ["DeliveryResult", "Message", "check_url", "deliver"]

COMMAND: Final = module_command(f"{__package__}.sender.main")
TIMEOUT_SECONDS: Final = 30.0


async def deliver(destination: Destination, message: Message) -> DeliveryResult:
    """Make one attempt; a heartbeat ignores the message. Call it concurrently for different destinations."""
    try:
        return await _run(DeliveryJob(destination.url, destination.is_heartbeat, message))
    except ChildJobFailed as failure:
        return DeliveryResult(f"the sending process {failure}", "Check the leader's memory and load.")
    except TimeoutError:
        return DeliveryResult(
            f"the delivery did not finish within {TIMEOUT_SECONDS:g} seconds",
            "Check the service's status, and that the managers can reach it.",
        )


async def check_url(destination: Destination) -> None:
    """Raise InvalidArgument if the URL cannot be used. Nothing is sent."""
    try:
        result = await _run(DeliveryJob(destination.url, destination.is_heartbeat, None))
    except (ChildJobFailed, TimeoutError) as failure:
        raise Unavailable(
            f"the process that validates the URL {str(failure) or 'timed out'}",
            remedy="Check the leader's memory and load, and try again.",
        ) from None
    if result.error:
        raise InvalidArgument(result.error, remedy=result.remedy)


async def _run(job: DeliveryJob) -> DeliveryResult:
    # Only the URL supplies credentials. The child's standard error is never logged, because it may quote the URL.
    environment = {**os.environ, "NETRC": os.devnull}
    result: DeliveryResult = await run_child_job(
        COMMAND, job, DeliveryResult, timeout_seconds=TIMEOUT_SECONDS, environment=environment
    )
    return result
