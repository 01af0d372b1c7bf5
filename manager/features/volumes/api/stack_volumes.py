"""The StackVolumes service: list and remove a stack's `local` volumes, and look up the `VOLUME`s of an image.

manager/features/volumes/local/stack_volumes.py decides. The node's side is worker/agent/node_storage.py.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, Unpack

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.manager.api.access.checks import authorize, check_may_write_volume, check_stack_request
from pyswarm.manager.api.access.images import is_foreign
from pyswarm.manager.api.audit.operations import name_of_node, shorten
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import caller_rights, in_callers_thread
from pyswarm.manager.api.selection import one_node
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.operations.cluster_images import images_named, is_up
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.features.volumes.local import stack_volumes as rules
from pyswarm.manager.features.volumes.local.folder_copies import new_folder_copy, record_copy, unconfirmed_copy
from pyswarm.manager.features.volumes.local.stack_volumes import stack_volumes
from pyswarm.manager.features.volumes.preemption import end_default_backups, with_plan
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError
from pyswarm.proto.model.objects import ClusterImage, Node, Service
from pyswarm.proto.model.spec import images_of
from pyswarm.proto.model.volumes import VolumeCopy
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1 import node_storage_pb2_grpc, runtime_pb2

log = get_logger(__name__)

IMAGE_NODES_MAX: Final = 32
"""How many nodes are asked about an image, one after the other."""

IMAGE_QUERY_SECONDS: Final = 24.0
"""For all nodes together, and less than a client waits. A node that is not the last gets half of what is left."""


class StackVolumesServicer(StoreServicer, node_storage_pb2_grpc.StackVolumesServicer):
    def __init__(
        self, *, recorder: Recorder, query_node: Callable[[str, bytes], Awaitable[bytes]], **access: Unpack[StoreAccess]
    ) -> None:
        """`query_node` sends a serialized request to the agent of the node with that id, and returns its answer."""
        super().__init__(**access)
        self._recorder = recorder
        self._query_node = query_node

    async def ListStackVolumes(self, request: pb.ListStackVolumesRequest, context: Any) -> pb.ListStackVolumesResponse:
        check_stack_request(caller_rights(), request.stack)
        await self._consensus.read_barrier()
        # Scanning the services and the records is too slow for the event loop.
        volumes = await in_callers_thread(stack_volumes, self._store.view, request.stack)
        return pb.ListStackVolumesResponse(volumes=volumes)

    async def RemoveStackVolume(
        self, request: pb.RemoveStackVolumeRequest, context: Any
    ) -> pb.RemoveStackVolumeResponse:
        stack, name, node_id = request.stack, request.name, request.node_id
        rights = caller_rights()
        check_stack_request(rights, stack)
        snapshot = await self._read()
        # The leader's loop ends the default backup of a volume that no service mounts any more.
        ending = end_default_backups(snapshot, name, node_id, now=self._clock.now())
        await in_callers_thread(rules.check_removable, with_plan(snapshot, ending), stack, name, node_id)
        authorize(rights, snapshot, rules.forget_volume(snapshot, name, node_id).changes)

        node = snapshot.node(node_id)
        if node is not None:
            _check_is_up(node)
        if ending.changes or (node is not None and rules.has_stopping_tasks(snapshot, name, node_id)):
            return pb.RemoveStackVolumeResponse(is_stopping=True)

        # The attempt is recorded first, so that no data is deleted without a record.
        await self._recorder.record("volume.remove", shorten(f"{name_of_node(snapshot, node_id)}/{name}"))
        copy = None
        if node is not None:
            if is_folder_volume(name, stack=stack) and not request.is_declared:
                answer, copy = await self._retire_on(node, request)
            else:
                answer = await self._remove_on(node, request)
            if not answer.is_removed:
                return pb.RemoveStackVolumeResponse(is_stopping=not answer.is_spared, is_spared=answer.is_spared)

        def forget(current: Snapshot) -> Plan:
            rules.check_removable(current, stack, name, node_id)  # the stack may have been deployed again
            return rules.forget_volume(current, name, node_id)

        await self._write(forget)

        note = rules.remaining_data(snapshot, name, node_id)
        return pb.RemoveStackVolumeResponse(note=note, copy_id=copy.id if copy else "")

    async def RemoveNodeVolume(self, request: pb.RemoveNodeVolumeRequest, context: Any) -> pb.RemoveStackVolumeResponse:
        snapshot, name = await self._read(), request.name
        node = one_node(snapshot, request.node)
        _check_is_up(node)
        await in_callers_thread(rules.check_unneeded, snapshot, name, node.id)

        listing = await self._query_node(node.id, pb.GetNodeStorageRequest().SerializeToString())
        if not any(each.volume.name == name for each in pb.NodeStorageReport.FromString(listing).volumes):
            raise NotFound(
                f"node {node_name(node)} has no volume {name}", remedy="`pyswarm volume ls --nodes` lists them."
            )
        note = rules.remaining_data(snapshot, name, node.id)
        if request.dry_run:
            return pb.RemoveStackVolumeResponse(note=note)

        await self._recorder.record("volume.remove", shorten(f"{name_of_node(snapshot, node.id)}/{name}"))
        if not (await self._ask(node.id, pb.NodeStorageQuery(remove_volume=name))).is_removed:
            return pb.RemoveStackVolumeResponse(is_stopping=True)

        def forget(current: Snapshot) -> Plan:
            rules.check_unneeded(current, name, node.id)  # a service may have been deployed meanwhile
            return rules.forget_volume(current, name, node.id)

        await self._write(forget)
        return pb.RemoveStackVolumeResponse(note=note)

    async def _retire_on(
        self, node: Node, request: pb.RemoveStackVolumeRequest
    ) -> tuple[pb.NodeStorageAnswer, VolumeCopy | None]:
        """Turn a folder's volume into a retained copy. That is recorded first, so that no failure leaves it unknown."""
        name = request.name
        query = pb.NodeStorageQuery(retire_volume=name, required_stack=request.stack)
        answer = await self._ask(node.id, query)
        snapshot = await self._read()
        if not answer.HasField("volume_created_at"):
            return answer, unconfirmed_copy(snapshot, name, node.id)
        created_at = answer.volume_created_at
        copy = new_folder_copy(snapshot, name, node.id, volume_created_at=created_at, now=self._clock.now())
        await self._write(partial(record_copy, name=name, copy=copy))
        query.copy_id = copy.id
        answer = await self._ask(node.id, query)
        await self._write(partial(record_copy, name=name, copy=replace(copy, size_bytes=answer.copy_size_bytes)))
        return answer, copy

    async def _write(self, decide: Callable[[Snapshot], Plan]) -> None:
        async with self._writer.serialized():
            await self._writer.update(decide)

    async def _remove_on(self, node: Node, request: pb.RemoveStackVolumeRequest) -> pb.NodeStorageAnswer:
        name, required_stack = request.name, "" if request.is_declared else request.stack
        return await self._ask(node.id, pb.NodeStorageQuery(remove_volume=name, required_stack=required_stack))

    async def QueryFolder(self, request: pb.QueryFolderRequest, context: Any) -> runtime_pb2.FolderStatus:
        query, rights = request.query, caller_rights()
        check_stack_request(rights, request.stack)
        snapshot = await self._read()
        volumes = await in_callers_thread(stack_volumes, snapshot, request.stack)
        volume = next((v for v in volumes if (v.name, v.node_id) == (query.volume, request.node_id)), None)
        if volume is None:
            raise NotFound(f"stack {request.stack} has no such volume on that node", remedy="Run the command again.")

        has_choices = bool(query.prefer_local or query.prefer_cluster or query.spared)
        is_write = has_choices or query.forgets_order or query.forgets_history or query.first_merge
        if is_write or query.manifest:  # the conflicts tell whether a file has a given content
            check_may_write_volume(rights, snapshot, volume.name)
        if volume.is_node_lost:
            raise FailedPrecondition(f"its node {volume.node_name} is down", remedy="Try again when it is back.")

        if is_write:
            await self._recorder.record("volume.merge", shorten(f"{volume.node_name}/{volume.name}"))
        answer = await self._ask(volume.node_id, pb.NodeStorageQuery(folder=query))
        return answer.folder

    async def GetImageVolumes(self, request: pb.GetImageVolumesRequest, context: Any) -> pb.GetImageVolumesResponse:
        snapshot = await self._read()
        if is_foreign(caller_rights(), snapshot, request.reference):
            return pb.GetImageVolumesResponse()
        services = filter(caller_rights().can_see, filter(None, map(snapshot.service_by_name, request.services)))
        node_ids = nodes_with_image(snapshot, request.reference, services)
        deadline = self._clock.monotonic() + IMAGE_QUERY_SECONDS
        for node_id in node_ids:
            seconds_left = deadline - self._clock.monotonic()
            try:
                async with asyncio.timeout(seconds_left if node_id == node_ids[-1] else seconds_left / 2):
                    answer = await self._describe_image(node_id, request.reference)
            except (SwarmError, TimeoutError) as error:
                log.debug("a node did not report the volumes of an image", node=node_id, reason=error)
                continue
            if answer.HasField("volumes"):
                return pb.GetImageVolumesResponse(volumes=answer.volumes, untracked_files=answer.untracked_files)
        return pb.GetImageVolumesResponse()

    async def _describe_image(self, node_id: str, image: str) -> pb.NodeStorageAnswer:
        """A node learns a cluster image's name only with its next assignment, which has one name for each digest."""
        delay_seconds = 0.01
        while True:
            try:
                return await self._ask(node_id, pb.NodeStorageQuery(image=image))
            except NotFound:
                if not any(node_id in stored.holders for stored in images_named(self._store.view, image)):
                    raise

            same_content = self._store.view.found_by(ClusterImage, "digest", parse_reference(image).digest)
            for other in (each for each in same_content if each.id != image and node_id in each.holders):
                with suppress(NotFound):
                    return await self._ask(node_id, pb.NodeStorageQuery(image=other.id))

            await asyncio.sleep(delay_seconds)
            delay_seconds = min(2 * delay_seconds, 1.0)

    async def _ask(self, node_id: str, query: pb.NodeStorageQuery) -> pb.NodeStorageAnswer:
        return pb.NodeStorageAnswer.FromString(await self._query_node(node_id, query.SerializeToString()))


def _check_is_up(node: Node) -> None:
    if is_lost(node):
        raise FailedPrecondition(
            f"its node {node_name(node)} is down",
            remedy="Repeat the command when the node is back, or after `pyswarm node rm` if it is lost for good.",
        )


def nodes_with_image(snapshot: Snapshot, image: str, services: Iterable[Service]) -> list[str]:
    """Return the ids of the nodes that probably have an image, the most likely first (pure)."""
    node_ids = [node_id for stored in images_named(snapshot, image) for node_id in stored.holders]
    for service in services:
        if image in images_of(service.spec.task_template):
            node_ids += [task.node_id for task in snapshot.tasks_of_service(service.id) if task.status.running_at]
    if not parse_reference(image).digest:  # no registry has it, so it was probably loaded on each node
        node_ids += [node.id for node in snapshot.nodes()]
    usable = (id for id in dict.fromkeys(node_ids) if is_up(snapshot.node(id)))
    return list(islice(usable, IMAGE_NODES_MAX))
