"""Prevent a node from leaving while it has cluster volumes. This asks the local runtime, so it needs no manager."""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.node.data_root import has_pool_files
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.errors import FailedPrecondition, SwarmError, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1 import volume_jobs_pb2_grpc

_CALL_SECONDS: Final = 5.0


async def active_pool_volumes(paths: NodePaths) -> list[str]:
    """Return the volumes that are writable here. Raises FailedPrecondition if unknown."""
    try:
        async with open_unix_channel(paths.runtime_socket) as channel:
            stub = volume_jobs_pb2_grpc.VolumeDataStub(channel)
            report = await stub.InspectPool(pb.InspectPoolRequest(), timeout=_CALL_SECONDS)
    except SwarmError as error:
        if isinstance(error, Unavailable) and not has_pool_files(paths.runtime):
            return []
        report = pb.PoolReport(error=error.message)
    if report.error:
        raise FailedPrecondition(
            f"cannot tell whether this node has cluster volumes: {report.error}",
            remedy="Check `pyswarm volume ls --cluster` on a manager, then leave with --force.",
        )
    return sorted(volume.name for volume in report.volumes if volume.active_copy_id)


def check_may_leave(volumes: Sequence[str]) -> None:
    if volumes:
        raise FailedPrecondition(
            f"this node cannot leave, because it has cluster volumes: {', '.join(volumes)}",
            remedy="Move them with `pyswarm leave --drain`, or `pyswarm volume move NAME` on a manager. With --force, "
            "the cluster keeps only their standbys and backups.",
        )
