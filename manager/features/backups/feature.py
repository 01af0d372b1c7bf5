"""What backup targets add to a manager: their API, and the scheduled backup of the cluster."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.backups.contents_servicer import TargetBackupsServicer
from pyswarm.manager.features.backups.loop import back_up_cluster
from pyswarm.manager.features.backups.targets_servicer import BackupTargetsServicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.proto.v1.backup_targets_pb2_grpc import (
    add_BackupTargetsServicer_to_server,
    add_TargetBackupsServicer_to_server,
)


def backups(parts: ManagerParts) -> Feature:
    targets = BackupTargetsServicer(**parts.store_access)
    contents = TargetBackupsServicer(recorder=parts.recorder, **parts.store_access)
    return Feature(
        name="backups",
        services=[
            partial(add_BackupTargetsServicer_to_server, targets),
            partial(add_TargetBackupsServicer_to_server, contents),
        ],
        leader_loops=lambda _: [Loop("backups", partial(back_up_cluster, parts.store, parts.writer, parts.clock))],
    )
