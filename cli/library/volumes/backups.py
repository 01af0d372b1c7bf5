"""Find a volume's record, plan its restore, and wait for a backup or a restore to end."""

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.waits.volume_operations import OperationFollower
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport, select_volume
from pyswarm.cli.view.volumes.operations import LIVE_WARNING, operation_error, restore_notice
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.volumes import ManagedVolume, OperationPhase, VolumeOperation


class VolumeRestore(Plan, frozen=True, kw_only=True):
    """Its `details` say what is replaced, and from when the restored data is."""

    volume: ManagedVolume
    id: str
    new_name: str
    to_node: str
    only: bool

    async def apply(self, client: ControlClient) -> VolumeOperation:
        return await VolumesClient(client).restore(
            self.volume.name,
            node=self.volume.node_id,
            id=self.id,
            new_name=self.new_name,
            to_node=self.to_node,
            only=self.only,
        )


async def start_backup(client: VolumesClient, name: str, *, node: str, target: str, is_live: bool) -> VolumeOperation:
    if is_live:
        notices.warn(LIVE_WARNING)
    return await client.backup(name, node=node, target=target, is_live=is_live)


async def plan_restore(
    client: VolumesClient, name: str, *, node: str, id: str, new_name: str = "", to_node: str = "", only: bool = False
) -> VolumeRestore:
    """`id` is a backup, snapshot or saved copy, or "" for the latest backup. With a `new_name`, nothing is replaced."""
    volume = (await find_volume(client, name, node=node, copy_id=id)).volume

    details: tuple[str, ...] = ()
    warnings: tuple[Problem, ...] = ()
    if not new_name:
        planned = await client.plan_restore(volume.name, node=volume.node_id, id=id, to_node=to_node, only=only)
        details = tuple(restore_notice(planned, to_node=to_node, now=SYSTEM_CLOCK.now()))
        warnings = tuple(map(Problem, planned.warnings))

    return VolumeRestore(
        effect=f"Volume {volume.name} is restored{f' as {new_name}' if new_name else ''}.",
        details=details,
        warnings=warnings,
        is_risky=not new_name,
        volume=volume,
        id=id,
        new_name=new_name,
        to_node=to_node,
        only=only,
    )


async def find_volume(client: VolumesClient, name: str, *, node: str, copy_id: str = "") -> VolumeReport:
    """Return the managers' record of the volume, with all its backups. Raises NotFound, InvalidArgument.

    Without `node`, the id of a saved copy chooses among the volumes of several nodes.
    """
    reports = await client.reports(name, with_backups=True)
    if copy_id and not node:
        reports = [r for r in reports if any(copy.id.startswith(copy_id) for copy in r.volume.copies)] or reports
    return select_volume(reports, name, node=await client.resolve_self(node))


async def wait_for_operation(settings: Settings, operation: VolumeOperation) -> VolumeOperation:
    """Return the operation once it has succeeded, with its phases as notes. Raises its cause and remedy otherwise."""
    finished = await OperationFollower(settings, operation, notices.note).run()
    if finished.phase is OperationPhase.FAILED:
        raise operation_error(finished)
    return finished
