"""What a task leaves on its node: task volumes for its successor, and files whose fate the managers decide.

manager/core/orchestrator/ended_files.py makes that decision. The runtime passes writable layers on by itself.
"""

from pyswarm.common.log import get_logger
from pyswarm.common.rules.storage.container_files import leaves_task_volumes
from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.states import FilesFate
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.members import members_of
from pyswarm.worker.agent.tasks.record import TaskRecord, boot_identity

log = get_logger(__name__)


class LeftFiles:
    """Every method can be repeated."""

    def __init__(self, context: TaskContext, record: TaskRecord) -> None:
        self._context = context
        self._record = record
        self._passes_volumes_on = leaves_task_volumes(record.accepted.spec) and not record.accepted.task.job_iteration
        self._is_settled = False

    async def take_task_volumes(self) -> None:
        """As in Kubernetes, init containers then run again only after a reboot. Raises OSError."""
        if not self._passes_volumes_on:
            return
        accepted = self._record.accepted
        source_id = earlier_of(accepted.task).files_task_id
        initialized_in = await self._context.task_volumes.take_over(accepted.task.id, source_id=source_id)
        if initialized_in == boot_identity() and not accepted.is_initialized:
            self._record.record_initialized()

    def mark_initialized(self) -> None:
        """Call it when the main container is about to start. Raises OSError."""
        if self._passes_volumes_on:
            self._context.task_volumes.mark_initialized(self._record.task_id, boot=boot_identity())

    def retain_task_volumes(self) -> None:
        """Call it when the task has ended by itself."""
        if not self._passes_volumes_on:
            return
        try:
            self._context.task_volumes.retain(self._record.task_id)
        except OSError as error:
            log.error("failed to keep a task's volumes for the next task", task=self._record.task_id, reason=error)

    async def settle(self) -> None:
        """Carry out the managers' decision about an ended task, if there is one. Raises SwarmError and OSError."""
        task = self._record.accepted.task
        if not task.files_fate or self._is_settled:
            return
        await self._context.task_volumes.remove(task.id)

        for member in members_of(self._record.accepted):
            is_init_container = member.companion is not None and not member.is_sidecar
            discard = task.files_fate is FilesFate.DISCARD
            if discard or not is_init_container:
                await self._settle_container(member.id, discard=discard)
        self._is_settled = True

    async def _settle_container(self, container_id: str, *, discard: bool) -> None:
        try:
            await self._context.runtime.settle_files(container_id, discard=discard)
        except NotFound:
            log.debug("the container was already removed", task=self._record.task_id, container=container_id)
