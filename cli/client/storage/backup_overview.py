"""Read the state of all backups, for `doctor`, the metrics, the dashboard and `volume ls --nodes`."""

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.client.storage.volumes import volume_reports
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import backup_targets_pb2, volumes_pb2


async def read_backup_overview(client: ControlClient, *, with_targets: bool) -> BackupOverview:
    """Read the backups' state. Pass `with_targets=False` for a user limited to stacks, who may not read targets."""
    stub = service_stub(client.channel, volumes_pb2, "Volumes")
    request = volumes_pb2.ListManagedVolumesRequest(with_unrecorded=True)
    response = await stub.ListManagedVolumes(request, timeout=CALL_TIMEOUT_SECONDS)
    return BackupOverview(tuple(volume_reports(response)), await _targets(client) if with_targets else ())


async def _targets(client: ControlClient) -> tuple[BackupTarget, ...]:
    stub = service_stub(client.channel, backup_targets_pb2, "BackupTargets")
    request = backup_targets_pb2.ListBackupTargetsRequest()
    response = await stub.ListBackupTargets(request, timeout=CALL_TIMEOUT_SECONDS)
    return tuple(from_message(message, BackupTarget) for message in response.targets)
