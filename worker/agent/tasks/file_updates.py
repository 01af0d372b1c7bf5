"""Replace the secrets and configs of a running task in place, if its service requests that."""

from functools import partial

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.spec import replaced_files
from pyswarm.worker.agent.tasks.container_config import expand_spec
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import members_of

log = get_logger(__name__)


class FileUpdater:
    """Updates the files of one task. `may_be_stale` is set when they may differ from what the managers sent."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self.may_be_stale = False
        self._signals_due: set[tuple[str, str]] = set()
        """The signals still to be sent for replaced files, as pairs of container id and signal."""

    async def update(self, task: AcceptedTask) -> None:
        """Replace outdated files and signal their containers. Raises Unavailable if the caller should retry."""
        if self.may_be_stale:
            self.may_be_stale = False
            await self._replace_files(task)
        for container_id, signal in sorted(self._signals_due):
            log.info("files were replaced", task=task.task.id, signal=signal)
            try:
                await self._context.runtime.kill(container_id, signal)
            except Unavailable:
                raise
            except SwarmError as error:
                # It is not running. If it starts later, it reads the new files.
                log.warning(
                    "failed to signal a container after replacing its files", task=task.task.id, reason=error.message
                )
            self._signals_due.discard((container_id, signal))

    async def _replace_files(self, task: AcceptedTask) -> None:
        secrets = self._context.secrets
        for member in members_of(task):
            if replaced_files(member.spec):
                values = self._context.template_values(task)
                spec = expand_spec(member.spec, values)
                replace = partial(secrets.replace, task.task.id, spec, values, container=member.companion_name)
                self._signals_due |= {(member.id, signal) for signal in await secrets.run_file_operation(spec, replace)}
