"""The TargetBackups service: browse a backup target, read a file from it, protect a backup, restore a removed volume.

Every call is audited, including reads.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing, contextmanager, nullcontext
from typing import Any, Final, Unpack

from pyswarm.common.backup.listed_backup import listed_backup
from pyswarm.common.restic.output import ResticNode
from pyswarm.common.restic.repository import CLUSTER_REFERENCE
from pyswarm.manager.api.audit.operations import shorten
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.features.backups import target_contents as contents
from pyswarm.manager.features.backups.cluster_backup_writer import cluster_repository_lock
from pyswarm.manager.features.backups.rights import check_may_read_backup, check_may_read_files
from pyswarm.manager.features.backups.target_contents import (
    CLUSTER_STATE,
    RestoreDestination,
    TargetVolume,
    record_of,
    restore_from_target,
    snapshot_path,
    volume_path,
)
from pyswarm.manager.features.backups.target_reader import StoredBackup, TargetReader
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied, ResourceExhausted
from pyswarm.proto.model.volumes import VolumeOperation
from pyswarm.proto.v1 import backup_targets_pb2 as pb
from pyswarm.proto.v1 import backup_targets_pb2_grpc, volumes_pb2

CALLS_MAX: Final = 4
"""The limit on concurrent calls, for admins and others separately. Each runs restic, which holds an index in memory."""


class TargetBackupsServicer(StoreServicer, backup_targets_pb2_grpc.TargetBackupsServicer):
    def __init__(self, *, recorder: Recorder, **access: Unpack[StoreAccess]) -> None:
        super().__init__(**access)
        self._recorder = recorder
        self._calls_by_is_admin = {True: 0, False: 0}

    async def ListTargetVolumes(self, request: pb.BackupTargetName, context: Any) -> pb.ListTargetVolumesResponse:
        with self._limit_concurrency():
            reader = await self._reader(pb.BackupSelector(target=request.name))
            await self._recorder.record("target-volume.list", reader.target.id)
            return pb.ListTargetVolumesResponse(volumes=map(self._volume_message, await reader.volumes()))

    async def ListTargetBackups(self, request: pb.BackupSelector, context: Any) -> pb.ListTargetBackupsResponse:
        action = "target-backup.list"
        with self._limit_concurrency():
            with self._recording_refusals(action, request):
                reader = await self._reader(request)
                backups = await reader.backups()
            await self._recorder.record(action, shorten(f"{reader.target.id}/{request.volume}"))
            return self._backups_message(reader, backups)

    async def ListBackupFiles(self, request: pb.BackupPath, context: Any) -> AsyncIterator[pb.BackupFiles]:
        with self._limit_concurrency():
            reader, backup, path = await self._open_files("backup-file.list", request)
            async with aclosing(reader.files(backup, path)) as batches:
                async for nodes in batches:
                    if entries := [node for node in nodes if (node.path, node.type) != (path, "dir")]:
                        yield pb.BackupFiles(files=map(_file_message, entries))

    async def ReadBackupFile(self, request: pb.BackupPath, context: Any) -> AsyncIterator[pb.BackupFileChunk]:
        with self._limit_concurrency():
            reader, backup, path = await self._open_files("backup-file.read", request)
            file = await reader.regular_file(backup, path)
            yield pb.BackupFileChunk(file=_file_message(file))
            async with aclosing(reader.content(backup, file)) as chunks:
                async for chunk in chunks:
                    yield pb.BackupFileChunk(data=chunk)

    async def ProtectBackup(self, request: pb.BackupSelector, context: Any) -> pb.ListTargetBackupsResponse:
        with self._limit_concurrency():
            return await self._set_protection("backup.protect", request, is_protected=True)

    async def UnprotectBackup(self, request: pb.BackupSelector, context: Any) -> pb.ListTargetBackupsResponse:
        with self._limit_concurrency():
            return await self._set_protection("backup.unprotect", request, is_protected=False)

    async def RestoreTargetVolume(
        self, request: pb.RestoreTargetVolumeRequest, context: Any
    ) -> volumes_pb2.VolumeOperation:
        _refuse_cluster_state(request.backup)
        with self._limit_concurrency():
            reader = await self._reader(request.backup)
            backup = await reader.backup_of(await reader.one_volume(), request.backup.id)
            is_cluster = await reader.is_of_cluster_volume(backup)
        name = request.new_name or backup.volume.name
        destination = RestoreDestination(name, is_cluster, request.to_node, request.node, request.may_replace)
        source = (reader.target.id, backup.volume, backup.snapshot.short_id)
        async with self._writer.serialized():
            version, plan = await self._writer.update(
                lambda snapshot: restore_from_target(
                    snapshot, *source, destination, now=self._clock.now(), new_id=self._entropy.new_id
                )
            )
        operation = plan.written(VolumeOperation, version)
        assert operation is not None
        return to_message(operation, volumes_pb2.VolumeOperation)

    async def _open_files(self, action: str, request: pb.BackupPath) -> tuple[TargetReader, StoredBackup, str]:
        """Authorize and audit a request for files. The third result is the path in restic's snapshot."""
        _refuse_cluster_state(request.backup)
        path = snapshot_path(request.path)
        with self._recording_refusals(action, request.backup):
            reader = await self._reader(request.backup)
            volume = await reader.one_volume()
            check_may_read_files(caller_rights(), self._store.view, volume)
            backup = await reader.backup_of(volume, request.backup.id)
            check_may_read_backup(caller_rights(), self._store.view, volume, created_at=backup.snapshot.created_at)
        await self._recorder.record(action, shorten(f"{_audited_name(reader, backup)}/{volume_path(path)}"))
        return reader, backup, path

    async def _set_protection(
        self, action: str, request: pb.BackupSelector, *, is_protected: bool
    ) -> pb.ListTargetBackupsResponse:
        reader = await self._reader(request)
        target, main = reader.target.id, await reader.backup_of(await reader.one_volume(), request.id)
        others = contents.backups_of_operation(self._store.view, target, main.snapshot.operation_id)
        others.pop(main.volume, None)
        volumes = [main.volume, *others]
        contents.check_protectable(self._store.view, target, volumes)
        backups = [main, *[await reader.backup_of(volume, id) for volume, id in others.items()]]
        async with cluster_repository_lock(reader.target) if main.volume == contents.CLUSTER_STATE else nullcontext():
            for backup in backups:
                await self._recorder.record(action, shorten(_audited_name(reader, backup)))
                await reader.set_protection(backup, is_protected=is_protected)
        # A backup that started meanwhile may have missed the protection markers. Check that none is running; if one has
        # already finished, `confirm_protection` sees its effect.
        contents.check_protectable(await self._read(), target, volumes)
        backups = [await reader.confirm_protection(backup, is_protected=is_protected) for backup in backups]
        ids = [(backup.volume, backup.snapshot.short_id) for backup in backups]
        await self._writer.update(
            lambda snapshot: contents.record_protection(snapshot, target, ids, is_protected=is_protected)
        )
        return self._backups_message(reader, backups)

    async def _reader(self, selector: pb.BackupSelector) -> TargetReader:
        await self._consensus.read_barrier()
        return TargetReader(
            self._store.view, caller_rights(), target=selector.target, reference=selector.volume, backup_id=selector.id
        )

    @contextmanager
    def _limit_concurrency(self) -> Iterator[None]:
        is_admin = caller_rights().is_admin
        if self._calls_by_is_admin[is_admin] >= CALLS_MAX:
            raise ResourceExhausted(
                f"too many commands are reading backup targets: the limit is {CALLS_MAX} at a time",
                remedy="Try again when one of them has ended.",
            )
        self._calls_by_is_admin[is_admin] += 1
        try:
            yield
        finally:
            self._calls_by_is_admin[is_admin] -= 1

    @contextmanager
    def _recording_refusals(self, action: str, selector: pb.BackupSelector) -> Iterator[None]:
        """Audit refusals. NotFound counts as a refusal for a scoped user, who gets it for other stacks' volumes."""
        try:
            yield
        except (PermissionDenied, NotFound) as error:
            if isinstance(error, PermissionDenied) or caller_rights().scope is not None:
                name = "/".join(filter(None, (selector.target, selector.volume, selector.id)))
                self._recorder.record_refusal(action, shorten(name), error)
            raise

    def _volume_message(self, volume: TargetVolume) -> pb.TargetVolume:
        record = record_of(self._store.view, volume)
        is_removed = record is None and volume != CLUSTER_STATE
        node_name = "" if record is None else record.node_name
        return pb.TargetVolume(name=volume.name, id=volume.id, is_removed=is_removed, node_name=node_name)

    def _backups_message(self, reader: TargetReader, backups: Sequence[StoredBackup]) -> pb.ListTargetBackupsResponse:
        response = pb.ListTargetBackupsResponse()
        for volume, snapshot, is_protected in backups:
            backup = listed_backup(snapshot, target=reader.target.id, is_protected=is_protected)
            response.backups.add(volume=self._volume_message(volume), backup=backup)
        return response


def _refuse_cluster_state(selector: pb.BackupSelector) -> None:
    if selector.volume == CLUSTER_REFERENCE:
        raise InvalidArgument(
            "the backups of the cluster's state can be restored only as a whole cluster",
            remedy="Run `pyswarm restore --target URL` on a machine that is not in a cluster.",
        )


def _audited_name(reader: TargetReader, backup: StoredBackup) -> str:
    return f"{reader.target.id}/{backup.volume.name}/{backup.snapshot.short_id}"


def _file_message(node: ResticNode) -> pb.BackupFile:
    return pb.BackupFile(
        path=volume_path(node.path),
        type=node.type,
        size_bytes=node.size,
        permissions=node.mode & 0o777,
        uid=node.uid,
        gid=node.gid,
        modified_at=node.modified_at,
    )
