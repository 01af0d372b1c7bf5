"""Convert a restic snapshot to the `Backup` record that nodes report and managers list."""

from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.proto.v1.volumes_pb2 import Backup


def listed_backup(snapshot: ResticSnapshot, *, target: str, is_protected: bool) -> Backup:
    return Backup(
        id=snapshot.short_id,
        target=target,
        created_at=snapshot.created_at,
        size_bytes=snapshot.size_bytes,
        pause_seconds=snapshot.pause_seconds,
        is_live=snapshot.is_live,
        operation_id=snapshot.operation_id,
        is_protected=is_protected,
    )
