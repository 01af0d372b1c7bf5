"""The Volumes service: cluster volumes, and the backups, restores and moves of all volumes.

The decisions are in manager/features/volumes.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Unpack

from pyswarm.common.log import get_logger
from pyswarm.manager.api.access.checks import (
    authorize,
    check_backup_options,
    check_may_back_up,
    check_may_manage_copies,
)
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.caller import caller_rights, if_visible, in_callers_thread
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers
from pyswarm.manager.core.volumes.data_sources import local_data_problem
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.requests import (
    create,
    fail_over,
    one_cluster_volume,
    remove,
    take_snapshot,
    update,
)
from pyswarm.manager.features.volumes.cluster.space import check_new_limit, pool_status
from pyswarm.manager.features.volumes.cluster.status import cluster_status
from pyswarm.manager.features.volumes.default_backups import check_backups_expire
from pyswarm.manager.features.volumes.health import backup_health
from pyswarm.manager.features.volumes.local.unrecorded import unrecorded_volumes
from pyswarm.manager.features.volumes.lookup import one_volume
from pyswarm.manager.features.volumes.preemption import preempting
from pyswarm.manager.features.volumes.requests import back_up, discard, forget, move, one_operation, set_policy, verify
from pyswarm.manager.features.volumes.restore.destination import restore_warnings
from pyswarm.manager.features.volumes.restore.request import restore, unchanged_volumes
from pyswarm.manager.features.volumes.stack_backup import StackBackup, back_up_stack
from pyswarm.manager.features.volumes.transitions import cancel
from pyswarm.manager.store.changes import NewId, Plan
from pyswarm.manager.store.kinds import YES, nodes_with_data
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, to_message
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.volumes import ManagedVolume, OperationKind, VolumeOperation
from pyswarm.proto.v1 import volumes_pb2 as pb
from pyswarm.proto.v1 import volumes_pb2_grpc

log = get_logger(__name__)

_Decide = Callable[[Snapshot, ManagedVolume], Plan]


class VolumesServicer(StoreServicer, volumes_pb2_grpc.VolumesServicer):
    def __init__(self, *, pools: PoolReports, **access: Unpack[StoreAccess]) -> None:
        self._pools = pools
        super().__init__(**access)

    async def ListManagedVolumes(
        self, request: pb.ListManagedVolumesRequest, context: Any
    ) -> pb.ListManagedVolumesResponse:
        snapshot = await self._read()
        may_have_unrecorded = request.with_unrecorded and snapshot.count("location")
        if not snapshot.count("volume") and not self._pools.by_node and not may_have_unrecorded:
            return pb.ListManagedVolumesResponse()
        # Thousands of volumes, each with its schedule, are too slow for the event loop.
        return await in_callers_thread(list_volumes, snapshot, caller_rights(), request, self._clock.now(), self._pools)

    async def CreateClusterVolume(self, request: pb.CreateClusterVolumeRequest, context: Any) -> pb.ManagedVolume:
        name, options, labels, new_id = request.name, request.options, request.labels, self._entropy.new_id
        version, plan = await self._write(
            lambda snapshot: create(
                snapshot, name, options=options, labels=labels, now=self._clock.now(), new_id=new_id
            )
        )
        volume = plan.written(ManagedVolume, version) or one_cluster_volume(self._store.view, name)
        return to_message(volume, pb.ManagedVolume)

    async def UpdateClusterVolume(self, request: pb.UpdateClusterVolumeRequest, context: Any) -> pb.ManagedVolume:
        def decide(snapshot: Snapshot) -> Plan:
            hint = " The options of a `local` volume cannot be changed, only its backups: --backup, --backup-schedule."
            volume = one_cluster_volume(snapshot, request.name, hint=hint)
            plan = update(snapshot, volume, request.options, version=request.version, now=self._clock.now())
            check_new_limit(volume, request.options, self._pools)
            return plan

        return _written_volume(*await self._write(decide))

    async def RemoveClusterVolume(
        self, request: pb.RemoveClusterVolumeRequest, context: Any
    ) -> pb.RemoveClusterVolumeResponse:
        await self._write(lambda snapshot: remove(snapshot, one_cluster_volume(snapshot, request.name)))
        return pb.RemoveClusterVolumeResponse()

    async def SnapshotVolume(self, request: pb.SnapshotVolumeRequest, context: Any) -> pb.VolumeOperation:
        return await self._start(take_snapshot, request.volume, label=request.label)

    async def FailoverVolume(self, request: pb.FailoverVolumeRequest, context: Any) -> pb.VolumeOperation:
        return await self._start(fail_over, request.volume, pools=self._pools)

    async def SetBackupPolicy(self, request: pb.SetBackupPolicyRequest, context: Any) -> pb.ManagedVolume:
        fields = {field.name: value for field, value in request.ListFields() if field.name != "volume"}
        return await self._change(
            request.volume, lambda snapshot, volume: set_policy(snapshot, volume, fields, now=self._clock.now())
        )

    async def BackupVolume(self, request: pb.BackupVolumeRequest, context: Any) -> pb.VolumeOperation:
        check_backup_options(caller_rights(), target=request.target, is_live=request.is_live)
        snapshot, rights = await self._read(), caller_rights()
        check_may_back_up(rights, snapshot, request.volume.name)
        if not rights.is_admin:
            check_backups_expire(snapshot, one_volume(snapshot, request.volume.name, request.volume.node))
        return await self._start(back_up, request.volume, target=request.target, is_live=request.is_live)

    async def BackupStack(self, request: pb.BackupStackRequest, context: Any) -> pb.StackBackup:
        check_understood(request)
        rights, response = caller_rights(), pb.StackBackup()
        check_backup_options(rights, target=request.target)

        def decide(snapshot: Snapshot) -> Plan:
            nonlocal response
            with rights.masking_errors():
                backup = back_up_stack(
                    if_visible(snapshot, request.stack),
                    request.stack,
                    target=request.target,
                    authorize=partial(_authorize_backup, rights, snapshot),
                    now=self._clock.now(),
                    new_id=self._entropy.new_id,
                )
            response = _stack_backup_message(backup, rights, is_started=not request.dry_run)
            return backup.plan

        if request.dry_run:
            await in_callers_thread(decide, await self._read())
        else:
            await self._write(decide)
        return response

    async def VerifyVolume(self, request: pb.VerifyVolumeRequest, context: Any) -> pb.VolumeOperation:
        return await self._start(verify, request.volume)

    async def PlanVolumeRestore(self, request: pb.RestoreVolumeRequest, context: Any) -> pb.VolumeRestorePlan:
        snapshot, now = await self._read(), self._clock.now()
        rights = caller_rights()
        volume, plan = plan_restore(snapshot, rights, request, pools=self._pools, now=now, new_id=self._entropy.new_id)
        operation = plan.written(VolumeOperation, snapshot.version)
        assert operation is not None
        parts = to_message(operation, pb.VolumeOperation).volumes
        unchanged = unchanged_volumes(snapshot, volume, operation)
        visible = [name for name in unchanged if rights.scope is None or rights.scope.has_name(name)]
        # They may name any stack's services, and their remedies are an admin's.
        warnings = restore_warnings(snapshot, operation) if rights.is_admin else ()
        return pb.VolumeRestorePlan(volumes=parts, unchanged=visible, warnings=warnings)

    async def RestoreVolume(self, request: pb.RestoreVolumeRequest, context: Any) -> pb.VolumeOperation:
        rights = caller_rights()

        def decide(snapshot: Snapshot) -> Plan:
            now, new_id = self._clock.now(), self._entropy.new_id
            return plan_restore(snapshot, rights, request, pools=self._pools, now=now, new_id=new_id)[1]

        return _written_operation(*await self._write(decide))

    async def MoveVolume(self, request: pb.MoveVolumeRequest, context: Any) -> pb.VolumeOperation:
        return await self._start(move, request.volume, to_node=request.to_node)

    async def DiscardVolumeCopy(self, request: pb.DiscardVolumeCopyRequest, context: Any) -> pb.ManagedVolume:
        check_may_manage_copies(caller_rights(), await self._read(), request.volume.name, request.id)
        return await self._change(request.volume, lambda snapshot, volume: discard(snapshot, volume, request.id))

    async def ForgetVolume(self, request: pb.ForgetVolumeRequest, context: Any) -> pb.ForgetVolumeResponse:
        await self._commit(request.volume, forget)
        return pb.ForgetVolumeResponse()

    async def GetVolumeOperation(self, request: pb.VolumeOperationId, context: Any) -> pb.VolumeOperation:
        return to_message(visible_operation(await self._read(), caller_rights(), request.id), pb.VolumeOperation)

    async def CancelVolumeOperation(self, request: pb.VolumeOperationId, context: Any) -> pb.VolumeOperation:
        async with self._writer.serialized():
            version, plan = await self._writer.update(
                lambda snapshot: cancel(snapshot, one_operation(snapshot, request.id), now=self._clock.now())
            )
        operation = plan.written(VolumeOperation, version) or one_operation(self._store.view, request.id)
        return to_message(operation, pb.VolumeOperation)

    async def _start(
        self, plan_for: Callable[..., Plan], selector: pb.VolumeSelector, **options: object
    ) -> pb.VolumeOperation:
        def decide(snapshot: Snapshot, volume: ManagedVolume) -> Plan:
            now = self._clock.now()
            start = partial(plan_for, volume=volume, now=now, new_id=self._entropy.new_id, **options)
            return preempting(snapshot, volume, start, now=now)

        return _written_operation(*await self._commit(selector, decide))

    async def _change(self, selector: pb.VolumeSelector, decide: _Decide) -> pb.ManagedVolume:
        return _written_volume(*await self._commit(selector, decide))

    async def _commit(self, selector: pb.VolumeSelector, decide: _Decide) -> tuple[int, Plan]:
        return await self._write(lambda snapshot: decide(snapshot, one_volume(snapshot, selector.name, selector.node)))

    async def _write(self, decide: Callable[[Snapshot], Plan]) -> tuple[int, Plan]:
        # Whether a name is free on a destination depends on records that the plan does not write.
        async with self._writer.serialized():
            version, plan = await self._writer.update(decide)
        log.info("volume request committed", why=plan.why)
        return version, plan


def _authorize_backup(rights: Rights, snapshot: Snapshot, volume: ManagedVolume, plan: Plan) -> None:
    authorize(rights, snapshot, plan.changes)
    if not rights.is_admin:
        check_backups_expire(snapshot, volume)


def plan_restore(
    snapshot: Snapshot,
    rights: Rights,
    request: pb.RestoreVolumeRequest,
    *,
    pools: PoolReports | None = None,
    now: float,
    new_id: NewId,
) -> tuple[ManagedVolume, Plan]:
    """Return the named volume and the plan that restores it (pure). Raises PermissionDenied, and like `restore`."""
    check_may_manage_copies(rights, snapshot, request.volume.name, request.id)
    if not rights.is_admin and (request.new_name or request.to_node or not request.id):
        raise PermissionDenied(
            "only an admin may restore a backup, or use --as or --to",
            remedy=f"Give only the ID of a saved copy: `pyswarm volume history {request.volume.name}` lists them.",
        )
    volume = one_volume(snapshot, request.volume.name, request.volume.node)
    # The other volumes of the set need not be an operator's to restore.
    only = request.only or not rights.is_admin
    start = partial(
        restore,
        volume=volume,
        id=request.id,
        new_name=request.new_name,
        to_node=request.to_node,
        only=only,
        pools=pools,
        now=now,
        new_id=new_id,
    )
    plan = preempting(snapshot, volume, start, now=now) if rights.is_admin else start(snapshot)
    authorize(rights, snapshot, plan.changes)
    return volume, plan


def visible_operation(snapshot: Snapshot, rights: Rights, id: str) -> VolumeOperation:
    """Only admins may abbreviate the id, or see more than backups, restores of copies, and work on folders (pure)."""
    if rights.is_admin:
        return one_operation(snapshot, id)
    operation = snapshot.find(VolumeOperation, id)
    if operation is None or not all(_may_follow(snapshot, rights, operation, part.name) for part in operation.volumes):
        raise NotFound(f"no such volume operation: {id}", remedy="`pyswarm volume history NAME` shows the results.")
    return rights.redact(operation)


def _may_follow(snapshot: Snapshot, rights: Rights, operation: VolumeOperation, name: str) -> bool:
    restores_copy = operation.kind is OperationKind.RESTORE and not operation.target
    if operation.kind is OperationKind.BACKUP or restores_copy:
        return rights.scope is None or rights.scope.has_volume(snapshot, name)
    return rights.has_folder_volume(snapshot, name)


def _stack_backup_message(backup: StackBackup, rights: Rights, *, is_started: bool) -> pb.StackBackup:
    message = pb.StackBackup(left_out=backup.left_out)
    for each in backup.sets:
        item = message.sets.add(volumes=[each.volume.name], node_name=each.volume.node_name)
        if each.error is not None:
            item.error, item.remedy = rights.mask(each.error.message), rights.mask(each.error.remedy)
        if each.operation is not None:
            item.volumes[:] = [part.name for part in each.operation.volumes]
            item.target, item.operation_id = each.operation.target, each.operation.id if is_started else ""
            item.paused_services[:] = [
                n for n in each.paused_services if rights.scope is None or rights.scope.has_name(n)
            ]
    return message


def _written_operation(version: int, plan: Plan) -> pb.VolumeOperation:
    operation = plan.written(VolumeOperation, version)
    assert operation is not None
    return to_message(operation, pb.VolumeOperation)


def _written_volume(version: int, plan: Plan) -> pb.ManagedVolume:
    volume = plan.written(ManagedVolume, version)
    assert volume is not None
    return to_message(caller_rights().redact(volume), pb.ManagedVolume)


def list_volumes(
    snapshot: Snapshot, rights: Rights, request: pb.ListManagedVolumesRequest, now: float, pools: PoolReports
) -> pb.ListManagedVolumesResponse:
    """Return the volumes that the caller may see, by name and node, with their unfinished operations (pure)."""
    volumes = _requested_volumes(snapshot, request)
    if rights.scope is not None:
        volumes = [volume for volume in volumes if rights.scope.has_volume(snapshot, volume.name)]

    # The lists `volumes`, `health` and `cluster_status` have one entry for each volume, in the same order.
    response = pb.ListManagedVolumesResponse()
    users = ClusterUsers(snapshot)
    for volume in map(rights.redact, sorted(volumes, key=lambda v: (v.name, v.node_name, v.id))):
        response.volumes.append(to_message(volume, pb.ManagedVolume))
        if not request.with_backups:
            del response.volumes[-1].backups[:-1]

        health = response.health.add(**backup_health(snapshot, volume, now=now)._asdict())
        if (problem := local_data_problem(snapshot, volume)) is not None:
            health.problem.CopyFrom(pb.VolumeProblem(**problem._asdict()))

        status = response.cluster_status.add()
        if volume.cluster is not None:
            status.CopyFrom(cluster_status(snapshot, volume, pools, users, now=now, with_causes=rights.scope is None))
        if rights.scope is not None:
            for names in (status.services, status.set):
                names[:] = list(filter(rights.scope.has_name, names))

    if not request.name:
        node_ids = list(pools.by_node) if rights.scope is None else set().union(*map(nodes_with_data, volumes))
        response.pools.extend(filter(None, (pool_status(snapshot, pools, id) for id in sorted(node_ids))))

    ids = {volume.id for volume in volumes}
    for operation in map(rights.redact, snapshot.found_by(VolumeOperation, "running", YES)):
        if any(part.volume_id in ids for part in operation.volumes):
            response.operations.append(to_message(operation, pb.VolumeOperation))
    return response


def _requested_volumes(snapshot: Snapshot, request: pb.ListManagedVolumesRequest) -> list[ManagedVolume]:
    stored = snapshot.found_by(ManagedVolume, "volume", request.name) if request.name else snapshot.all(ManagedVolume)
    unrecorded = unrecorded_volumes(snapshot) if request.with_unrecorded else []
    return [*stored, *(volume for volume in unrecorded if request.name in ("", volume.name))]
