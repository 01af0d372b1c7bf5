"""Plan, start and await a backup of all volumes of a stack. The managers choose the volumes, and carry it out."""

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.volumes import SetBackup, StackBackup, VolumesClient
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.view.volumes.operations import describe_operation
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.proto.errors import FailedPrecondition, NotLeader, Problem, Unavailable
from pyswarm.proto.model.volumes import OperationPhase, VolumeOperation

_POLL_SECONDS: Final = 0.2


class BackupResult(Struct, frozen=True):
    """`operations` have succeeded. Each of their `volumes` has a `name`, a `backup_id` and `size_bytes`."""

    operations: tuple[VolumeOperation, ...]
    failures: tuple[Problem, ...]

    def check(self) -> None:
        """Raise FailedPrecondition unless every volume was backed up."""
        check_complete(self.failures)


class BackupPlan(Plan, frozen=True, kw_only=True):
    """The `warnings` name the data that the backup will lack."""

    stack: str
    target: str
    sets: tuple[SetBackup, ...]

    async def apply(self, client: ControlClient) -> StackBackup:
        """Start the backups that can start. Pass the result to `wait_for_backup`."""
        return await VolumesClient(client).back_up_stack(self.stack, target=self.target)


async def plan_backup(client: ControlClient, stack: str, *, target: str = "") -> BackupPlan:
    """By default, each volume goes to its own target, or to the cluster's only one."""
    backup = await VolumesClient(client).back_up_stack(stack, target=target, dry_run=True)
    return BackupPlan(
        effect="The stack's volumes are backed up. Volumes that the same tasks mount are saved at the same moment, "
        "for which those tasks are paused briefly. No earlier backup expires.",
        details=tuple(_describe_set(each) for each in backup.sets if not each.error),
        warnings=(*refusals_of(backup), *(Problem(f"not backed up: {text}") for text in backup.left_out)),
        stack=stack,
        target=target,
        sets=backup.sets,
    )


async def wait_for_backup(client: ControlClient, backup: StackBackup) -> BackupResult:
    """Return when all started backups have ended, in whatever way. A change of leader only delays that."""
    volumes = VolumesClient(client)
    ended = [await _wait_for_end(volumes, each) for each in backup.sets if each.operation_id]
    failed = [each for each in ended if each.phase is OperationPhase.FAILED]
    failures = (Problem(f"{describe_operation(each)} failed: {each.error}", each.remedy) for each in failed)
    return BackupResult(tuple(each for each in ended if each not in failed), (*refusals_of(backup), *failures))


def refusals_of(backup: StackBackup) -> list[Problem]:
    refused = (each for each in backup.sets if each.error)
    return [Problem(f"cannot back up {', '.join(each.volumes)}: {each.error}", each.remedy) for each in refused]


def check_complete(failures: Sequence[Problem]) -> None:
    if failures:
        remedies = dict.fromkeys(filter(None, (failure.remedy for failure in failures)))
        raise FailedPrecondition("\n".join(failure.message for failure in failures), remedy=" ".join(remedies))


async def _wait_for_end(volumes: VolumesClient, started: SetBackup) -> VolumeOperation:
    retries = Retries(RECONNECT)
    while True:
        try:
            operation = await volumes.operation(started.operation_id)
        except (Unavailable, NotLeader) as error:
            remedy = f"It continues once the managers have a leader. See `pyswarm volume history {started.volumes[0]}`."
            await retries.wait_or_raise(Unavailable(f"failed to follow the backup: {error.message}", remedy=remedy))
            continue
        if operation.is_finished:
            return operation
        retries.reset()
        await asyncio.sleep(_POLL_SECONDS)


def _describe_set(backup: SetBackup) -> str:
    pause = f", pausing {', '.join(backup.paused_services)}" if backup.paused_services else ""
    return f"{', '.join(backup.volumes)} on {backup.node_name} to {backup.target}{pause}"
