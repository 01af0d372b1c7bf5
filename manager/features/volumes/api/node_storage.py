"""The NodeStorage service: relay a query to one node, name the services of its volumes, and apply the caller's scope.

Runs on the leader and stores nothing. The node's side is worker/agent/node_storage.py.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.masking import HIDDEN
from pyswarm.common.specs.storage.image_mounts import SEED_DIGEST_LABEL
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.audit.operations import shorten
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import caller_rights, in_callers_thread
from pyswarm.manager.core.dispatcher.assignments import service_volumes_on
from pyswarm.manager.core.dispatcher.required_volumes import required_volumes_on
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import node_storage_pb2_grpc
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSets
from pyswarm.proto.v1.runtime_pb2 import CollectGarbageResponse, Volume


class NodeStorageServicer(node_storage_pb2_grpc.NodeStorageServicer):
    def __init__(self, store: Store, query_node: Callable[[str, bytes], Awaitable[bytes]], recorder: Recorder) -> None:
        """`query_node` sends a serialized request to the agent of the node with that id, and returns its answer."""
        self._store = store
        self._recorder = recorder
        self._query_node = query_node

    async def GetNodeStorage(self, request: pb.GetNodeStorageRequest, context: Any) -> pb.NodeStorageReport:
        rights = caller_rights()
        if request.totals and rights.scope is not None:
            raise PermissionDenied(
                "a user who is limited to stacks may not see the disk usage of whole nodes",
                remedy="`pyswarm volume ls --nodes` shows the sizes of your stacks' volumes.",
            )

        # Never the request itself: the agent also reads these bytes as a NodeStorageQuery, which can remove volumes.
        query = pb.GetNodeStorageRequest(
            totals=request.totals, volume_sizes=request.volume_sizes, kept_files=request.kept_files
        )
        try:
            answer = await self._query_node(request.node_id, query.SerializeToString())
        except SwarmError as error:  # the agent's message may name other stacks' objects
            if (masked := rights.mask(error.message)) != error.message:
                error.message, error.remedy, error.args = masked, "Ask an admin.", (masked,)
            raise
        report = pb.NodeStorageReport.FromString(answer)
        if request.kept_files:
            sets = (k for k in report.kept_files.sets if rights.has_kept_files(stack=k.stack, service=k.service))
            return pb.NodeStorageReport(kept_files=KeptFileSets(sets=sets))
        if request.totals:
            return pb.NodeStorageReport(totals=report.totals)
        # A node can have thousands of volumes, which is too slow for the event loop.
        return await in_callers_thread(visible_volumes, self._store.view, rights, request.node_id, report)

    async def PruneNode(self, request: pb.PruneNodeRequest, context: Any) -> CollectGarbageResponse:
        if (node := self._store.view.node(request.node_id)) is None:
            raise NotFound(f"no such node: {shorten(request.node_id)}", remedy="`pyswarm node ls` lists the nodes.")
        await self._recorder.record("node.prune", node_name(node))
        query = pb.NodeStorageQuery(prune=True).SerializeToString()
        answer = pb.NodeStorageAnswer.FromString(await self._query_node(node.id, query))
        return answer.pruned


def visible_volumes(
    snapshot: Snapshot, rights: Rights, node_id: str, report: pb.NodeStorageReport
) -> pb.NodeStorageReport:
    """Return the volumes that the caller may see, with the names of their services (pure).

    A scoped user sees the volumes that the scope owns, and those that its services use, such as anonymous ones.
    """
    data_owners: dict[str, set[str]] = {}
    for volume_name, service_name in service_volumes_on(snapshot, node_id):
        data_owners.setdefault(volume_name, set()).add(service_name)

    present = {entry.volume.name for entry in report.volumes}
    lost = [
        pb.NodeVolume(volume=Volume(name=name))
        for name, required in required_volumes_on(snapshot, node_id).items()
        if name not in present and not required.is_inherited
    ]

    visible = pb.NodeStorageReport()
    for entry in (*report.volumes, *lost):
        name = entry.volume.name
        services = (
            *map(snapshot.service, entry.service_ids),
            *map(snapshot.service_by_name, data_owners.get(name, ())),
        )
        names = sorted({service.spec.name for service in services if service is not None and rights.can_see(service)})
        if rights.scope is None:
            names = sorted({*names, *data_owners.get(name, ())})  # restored managers may lack the service

        if rights.scope is None or names or rights.scope.has_volume(snapshot, name):
            size_bytes = entry.size_bytes if entry.HasField("size_bytes") else None
            row = visible.volumes.add(volume=entry.volume, size_bytes=size_bytes, services=names)
            row.is_lost = name not in present
            # A volume takes the labels of its mount, where access/redaction.py hides this one too.
            if rights.role < UserRole.OPERATOR and row.volume.labels.get(SEED_DIGEST_LABEL):
                row.volume.labels[SEED_DIGEST_LABEL] = HIDDEN
            if rights.scope is not None:
                row.volume.containers[:] = [HIDDEN] * len(entry.volume.containers)
    return visible
