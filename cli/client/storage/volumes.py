"""Client for backups, restores and moves of volumes: returns model objects. runtime.py has this node's volumes."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Struct

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.volumes.managed_volumes import RestorePlan, VolumeReport
from pyswarm.common.clients.cluster_volumes import ClusterVolumesClient
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation
from pyswarm.proto.v1 import volumes_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.volumes_pb2_grpc import VolumesAsyncStub

T = TypeVar("T")


class SetBackup(Struct, frozen=True):
    """Volumes that are backed up at the same moment. volumes.proto describes the fields."""

    volumes: tuple[str, ...] = ()
    node_name: str = ""
    target: str = ""
    paused_services: tuple[str, ...] = ()
    operation_id: str = ""
    error: str = ""
    remedy: str = ""


class StackBackup(Struct, frozen=True):
    sets: tuple[SetBackup, ...] = ()
    left_out: tuple[str, ...] = ()


class VolumesClient:
    """A `node` is a name, an id or `self`. It may be empty unless several nodes have a volume with that name."""

    def __init__(self, control: ControlClient) -> None:
        self.control = control
        self._stub: VolumesAsyncStub = service_stub(control.channel, pb, "Volumes")
        self.cluster = ClusterVolumesClient(self._stub)

    async def reports(
        self, name: str = "", *, with_backups: bool = False, with_unrecorded: bool = False
    ) -> list[VolumeReport]:
        request = pb.ListManagedVolumesRequest(name=name, with_backups=with_backups, with_unrecorded=with_unrecorded)
        return volume_reports(await _call(self._stub.ListManagedVolumes, request))

    async def pools(self) -> tuple[list[pb.PoolStatus], list[VolumeReport]]:
        """Return the nodes' pools, and the volumes at the same moment."""
        response = await _call(self._stub.ListManagedVolumes, pb.ListManagedVolumesRequest())
        return list(response.pools), volume_reports(response)

    async def set_policy(
        self, name: str, *, node: str, target: str | None, schedule: str | None, keep: str | None, is_live: bool | None
    ) -> ManagedVolume:
        """Settings that are None are not changed."""
        request = pb.SetBackupPolicyRequest(
            volume=await self._selector(name, node), target=target, schedule=schedule, keep=keep, is_live=is_live
        )
        return from_message(await _call(self._stub.SetBackupPolicy, request), ManagedVolume)

    async def backup(self, name: str, *, node: str, target: str, is_live: bool) -> VolumeOperation:
        request = pb.BackupVolumeRequest(volume=await self._selector(name, node), target=target, is_live=is_live)
        return from_message(await _call(self._stub.BackupVolume, request), VolumeOperation)

    async def back_up_stack(self, stack: str, *, target: str, dry_run: bool = False) -> StackBackup:
        request = pb.BackupStackRequest(stack=stack, target=target, dry_run=dry_run)
        return from_message(await _call(self._stub.BackupStack, request), StackBackup)

    async def verify(self, name: str, *, node: str) -> VolumeOperation:
        request = pb.VerifyVolumeRequest(volume=await self._selector(name, node))
        return from_message(await _call(self._stub.VerifyVolume, request), VolumeOperation)

    async def plan_restore(self, name: str, *, node: str, id: str, to_node: str, only: bool) -> RestorePlan:
        selector, to_node = await self._selector(name, node), await self.resolve_self(to_node)
        request = pb.RestoreVolumeRequest(volume=selector, id=id, to_node=to_node, only=only)
        plan = await _call(self._stub.PlanVolumeRestore, request)
        sources = []
        for part in plan.volumes:
            reports = await self.reports(part.name, with_backups=bool(id))
            unrecorded = VolumeReport(ManagedVolume(part.volume_id, name=part.name, node_id=node))
            # For a few seconds after an `up` on another node, only the removed volume's record lists its copies.
            holders = [item for item in reports if any(copy.id == part.backup_id for copy in item.volume.copies)]
            report = next(iter(holders or [item for item in reports if item.volume.id == part.volume_id]), unrecorded)
            sources.append((report, part.backup_id))
        return RestorePlan(tuple(sources), tuple(plan.unchanged), tuple(plan.warnings))

    async def restore(
        self, name: str, *, node: str, id: str, new_name: str, to_node: str, only: bool
    ) -> VolumeOperation:
        selector, to_node = await self._selector(name, node), await self.resolve_self(to_node)
        request = pb.RestoreVolumeRequest(volume=selector, id=id, new_name=new_name, to_node=to_node, only=only)
        return from_message(await _call(self._stub.RestoreVolume, request), VolumeOperation)

    async def move(self, name: str, *, node: str, to_node: str) -> VolumeOperation:
        selector = await self._selector(name, node)
        request = pb.MoveVolumeRequest(volume=selector, to_node=await self.resolve_self(to_node))
        return from_message(await _call(self._stub.MoveVolume, request), VolumeOperation)

    async def snapshot(self, name: str, *, label: str) -> VolumeOperation:
        request = pb.SnapshotVolumeRequest(volume=pb.VolumeSelector(name=name), label=label)
        return from_message(await _call(self._stub.SnapshotVolume, request), VolumeOperation)

    async def failover(self, name: str) -> VolumeOperation:
        request = pb.FailoverVolumeRequest(volume=pb.VolumeSelector(name=name))
        return from_message(await _call(self._stub.FailoverVolume, request), VolumeOperation)

    async def discard(self, name: str, *, node: str, id: str) -> None:
        request = pb.DiscardVolumeCopyRequest(volume=await self._selector(name, node), id=id)
        await _call(self._stub.DiscardVolumeCopy, request)

    async def forget(self, name: str, *, node: str) -> None:
        await _call(self._stub.ForgetVolume, pb.ForgetVolumeRequest(volume=await self._selector(name, node)))

    async def operation(self, id: str) -> VolumeOperation:
        return from_message(await _call(self._stub.GetVolumeOperation, pb.VolumeOperationId(id=id)), VolumeOperation)

    async def cancel(self, id: str) -> VolumeOperation:
        response = await _call(self._stub.CancelVolumeOperation, pb.VolumeOperationId(id=id))
        return from_message(response, VolumeOperation)

    async def resolve_self(self, node: str) -> str:
        """Replace `self` with the id of the manager that answers."""
        return (await self.control.info()).node_id if node == "self" else node

    async def _selector(self, name: str, node: str) -> pb.VolumeSelector:
        return pb.VolumeSelector(name=name, node=await self.resolve_self(node))


@asynccontextmanager
async def connect_volumes(settings: Settings) -> AsyncIterator[VolumesClient]:
    async with connect(settings) as control:
        yield VolumesClient(control)


def volume_reports(response: pb.ListManagedVolumesResponse) -> list[VolumeReport]:
    operations = [from_message(message, VolumeOperation) for message in response.operations]
    by_volume = {volume.volume_id: operation for operation in operations for volume in operation.volumes}
    return [
        VolumeReport(
            from_message(message, ManagedVolume),
            backup_state=health.state,
            backup_problem=health.message,
            next_backup_at=health.next_at,
            is_node_lost=health.is_node_lost,
            operation=by_volume.get(message.id),
            cluster_status=response.cluster_status[index] if message.HasField("cluster") else None,
            data_problem=health.problem if health.HasField("problem") else None,
        )
        for index, (message, health) in enumerate(zip(response.volumes, response.health, strict=True))
    ]


async def _call(method: Callable[..., Awaitable[T]], request: Any) -> T:
    return await method(request, timeout=CALL_TIMEOUT_SECONDS)
