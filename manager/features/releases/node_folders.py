"""Send the requests of manager/core/releases/folders.py to the nodes that hold a stack's writable folders."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.folder_manifest import Manifest
from pyswarm.common.specs.storage.image_mounts import first_merges
from pyswarm.manager.core.releases.folders import FolderAction, FolderAnswer, FolderRequest, undo_requests
from pyswarm.manager.features.volumes.local.stack_volumes import stack_volumes
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Service
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer, NodeStorageQuery
from pyswarm.proto.v1.runtime_pb2 import FolderQuery

log = get_logger(__name__)

NODE_ANSWER_SECONDS: Final = 10.0

QueryNode = Callable[[str, bytes], Awaitable[bytes]]


async def undo_first_merges(query_node: QueryNode, snapshot: Snapshot, service: Service) -> None:
    """Before a service is rolled back, have the nodes take back the files that only its last update has brought."""
    if service.previous_spec is None or not first_merges(old=[service.previous_spec], new=[service.spec]):
        return
    others = [each.spec for each in snapshot.services_of_stack(service.stack) if each.id != service.id]
    folders = first_merges(old=[service.previous_spec, *others], new=[service.spec])
    for request, answer in (await ask_nodes(query_node, snapshot, service.stack, undo_requests(folders))).items():
        if answer.error:
            log.warning("a rollback may not restore the files of a folder", volume=request.volume, reason=answer.error)


async def ask_nodes(
    query_node: QueryNode, snapshot: Snapshot, stack: str, requests: Sequence[FolderRequest]
) -> dict[FolderRequest, FolderAnswer]:
    """A node that is down must not prevent a deploy or an undo. Its error is part of the answer."""
    volumes = await asyncio.to_thread(stack_volumes, snapshot, stack)
    answers = {}
    for request in requests:
        images: dict[str, frozenset[str]] = {}
        awaits_undo, error = False, ""
        for volume in (each for each in volumes if each.name == request.volume):
            try:
                async with asyncio.timeout(NODE_ANSWER_SECONDS):
                    answer = await query_node(volume.node_id, _query_of(request).SerializeToString())
            except (SwarmError, TimeoutError) as failure:
                cause = failure.message if isinstance(failure, SwarmError) else "it did not answer"
                error = f"node {volume.node_name}: {cause}"
                continue
            status = NodeStorageAnswer.FromString(answer).folder
            awaits_undo |= status.awaits_undo
            images |= {path: images.get(path, frozenset()) | {image} for path, image in status.images.items()}
        answers[request] = FolderAnswer(images, awaits_undo, error)
    return answers


def _query_of(request: FolderRequest) -> NodeStorageQuery:
    query = FolderQuery(volume=request.volume, subpath=request.subpath)
    query.forgets_order = request.action is FolderAction.FORGET_ORDER
    if request.action is FolderAction.UNDO_FIRST_MERGE:
        query.first_merge, query.manifest = FolderQuery.UNDO, msgspec.msgpack.encode(Manifest({}))
    return NodeStorageQuery(folder=query)
