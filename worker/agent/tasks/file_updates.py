"""Update the secrets and configs of a running container in place, if its service requests that."""

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.worker.agent.tasks.container_config import values_of, with_values
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import Accepted

log = get_logger(__name__)


class FileUpdater:
    """One per task. `may_be_stale`: its files may differ from the versions that the managers sent."""

    def __init__(self, at: TaskContext) -> None:
        self._context = at
        self.may_be_stale = False
        self._signals_due: set[str] = set()
        """The signals still to be sent to the container for replaced files."""

    async def update(self, task: Accepted) -> None:
        """Replace outdated files and signal the container. Raises Unavailable if the caller should retry."""
        if self.may_be_stale:
            self.may_be_stale = False
            values = values_of(task, self._context.node_id, self._context.node)
            secrets, spec = self._context.secrets, with_values(task, values)
            signals = await secrets.off_loop_for_templates(spec, lambda: secrets.replace(task.task.id, spec, values))
            self._signals_due |= set(signals)
        for signal in sorted(self._signals_due):
            log.info("files were replaced", task=task.task.id, signal=signal)
            try:
                await self._context.runtime.kill(task.task.id, signal)
            except Unavailable:
                raise
            except SwarmError as error:
                # It has just exited, which the watch will report.
                log.warning(
                    "failed to signal a container after replacing its files", task=task.task.id, reason=error.message
                )
            self._signals_due.discard(signal)
