"""The BackupTargets service. No response contains a key."""

import asyncio
from typing import Any, Final, Unpack

from pyswarm.common.backup.backup_file import parse_key
from pyswarm.common.restic.repository import check_target_url
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.features.backups import targets as decide
from pyswarm.manager.features.backups.cluster_backup_writer import back_up_to, repository_of
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, Problem
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import backup_targets_pb2 as pb
from pyswarm.proto.v1 import backup_targets_pb2_grpc

CHECK_TIMEOUT_SECONDS: Final = 60.0
"""Without this timeout, restic would retry an unreachable store for up to 15 minutes."""


class BackupTargetsServicer(StoreServicer, backup_targets_pb2_grpc.BackupTargetsServicer):
    def __init__(self, *, images: ImageSaver, **access: Unpack[StoreAccess]) -> None:
        super().__init__(**access)
        self._images = images

    async def CreateBackupTarget(self, request: pb.CreateBackupTargetRequest, context: Any) -> pb.BackupTarget:
        parse_key(request.key)
        check_target_url(request.url)
        await self._consensus.read_barrier()
        target = decide.new_target(
            self._store.view,
            name=request.name,
            url=request.url,
            credentials_secret=request.credentials_secret,
            key=request.key,
        )
        await self._check_location(target, may_initialize=True)
        # Store the target before the first backup, so that the backup includes it.
        async with self._writer.serialized():
            await self._writer.update(lambda snapshot: decide.create_target(snapshot, target))
        target, failure = await self._back_up(target.id)
        if failure is not None:
            await self._remove(target.id)
            raise FailedPrecondition(
                f"backup target {target.id} was not created: {failure.message}", remedy=failure.remedy
            )
        return to_message(target, pb.BackupTarget)

    async def ListBackupTargets(
        self, request: pb.ListBackupTargetsRequest, context: Any
    ) -> pb.ListBackupTargetsResponse:
        await self._consensus.read_barrier()
        targets = self._store.view.all(BackupTarget)
        return pb.ListBackupTargetsResponse(targets=[to_message(target, pb.BackupTarget) for target in targets])

    async def RemoveBackupTarget(self, request: pb.BackupTargetName, context: Any) -> pb.RemoveBackupTargetResponse:
        await self._remove(request.name)
        return pb.RemoveBackupTargetResponse()

    async def ResumeBackupTarget(self, request: pb.BackupTargetName, context: Any) -> pb.BackupTarget:
        await self._consensus.read_barrier()
        await self._check_location(decide.target_named(self._store.view, request.name), may_initialize=False)
        await self._writer.update(lambda snapshot: decide.resume_target(snapshot, request.name))
        target, _ = await self._back_up(request.name)
        return to_message(target, pb.BackupTarget)

    async def _check_location(self, target: BackupTarget, *, may_initialize: bool) -> None:
        snapshot = self._store.view
        try:
            async with asyncio.timeout(CHECK_TIMEOUT_SECONDS):
                repository = repository_of(snapshot, target)
                await repository.check_owner(require_cluster(snapshot).id, may_initialize=may_initialize)
        except TimeoutError as error:
            raise FailedPrecondition(
                f"backup target {target.id} did not respond to the leader within {CHECK_TIMEOUT_SECONDS:g} s",
                remedy="Check the URL and the credentials, and that the managers can reach it.",
            ) from error

    async def _back_up(self, name: str) -> tuple[BackupTarget, Problem | None]:
        target = decide.target_named(self._store.view, name)
        failure = await back_up_to(target, self._store, self._writer, self._clock, self._images, is_manual=True)
        return decide.target_named(self._store.view, name), failure

    async def _remove(self, name: str) -> None:
        async with self._writer.serialized():
            await self._writer.update(lambda snapshot: decide.remove_target(snapshot, name))
