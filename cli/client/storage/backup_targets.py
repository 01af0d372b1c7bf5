"""Clients for backup targets and their contents. The managers never return a target's key."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, TypeVar

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.volumes import BackupTarget, VolumeOperation
from pyswarm.proto.v1 import backup_targets_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.backup_targets_pb2_grpc import BackupTargetsAsyncStub, TargetBackupsAsyncStub

T = TypeVar("T")

BACKUP_TIMEOUT_SECONDS: Final = 700.0
"""The timeout of calls that back up the cluster's state. The leader times out first, so it can report the cause."""


class BackupTargetsClient:
    def __init__(self, channel: Any) -> None:
        self._stub: BackupTargetsAsyncStub = service_stub(channel, pb, "BackupTargets")

    async def create(self, *, name: str, url: str, credentials_secret: str, key: str) -> BackupTarget:
        request = pb.CreateBackupTargetRequest(name=name, url=url, credentials_secret=credentials_secret, key=key)
        return from_message(await _call(self._stub.CreateBackupTarget, request, BACKUP_TIMEOUT_SECONDS), BackupTarget)

    async def targets(self) -> list[BackupTarget]:
        response = await _call(self._stub.ListBackupTargets, pb.ListBackupTargetsRequest())
        return [from_message(message, BackupTarget) for message in response.targets]

    async def remove(self, name: str) -> None:
        await _call(self._stub.RemoveBackupTarget, pb.BackupTargetName(name=name))

    async def resume(self, name: str) -> BackupTarget:
        request = pb.BackupTargetName(name=name)
        return from_message(await _call(self._stub.ResumeBackupTarget, request, BACKUP_TIMEOUT_SECONDS), BackupTarget)


class TargetBackupsClient:
    def __init__(self, channel: Any) -> None:
        self._stub: TargetBackupsAsyncStub = service_stub(channel, pb, "TargetBackups")

    async def volumes(self, target: str) -> list[pb.TargetVolume]:
        request = pb.BackupTargetName(name=target)
        return list((await self._stub.ListTargetVolumes(request, timeout=BACKUP_TIMEOUT_SECONDS)).volumes)

    async def backups(self, selector: pb.BackupSelector) -> list[pb.TargetBackup]:
        return list((await self._stub.ListTargetBackups(selector, timeout=BACKUP_TIMEOUT_SECONDS)).backups)

    async def files(self, selector: pb.BackupSelector, path: str) -> list[pb.BackupFile]:
        batches = self._stub.ListBackupFiles(pb.BackupPath(backup=selector, path=path), timeout=BACKUP_TIMEOUT_SECONDS)
        return [file async for batch in batches for file in batch.files]

    def read_file(self, selector: pb.BackupSelector, path: str) -> AsyncIterator[pb.BackupFileChunk]:
        """Stream a file of any size, without a deadline. The leader times out if the backup target stalls."""
        return aiter(self._stub.ReadBackupFile(pb.BackupPath(backup=selector, path=path)))

    async def set_protection(self, selector: pb.BackupSelector, *, is_protected: bool) -> list[pb.TargetBackup]:
        method = self._stub.ProtectBackup if is_protected else self._stub.UnprotectBackup
        return list((await method(selector, timeout=BACKUP_TIMEOUT_SECONDS)).backups)

    async def restore(self, request: pb.RestoreTargetVolumeRequest) -> VolumeOperation:
        operation = await self._stub.RestoreTargetVolume(request, timeout=BACKUP_TIMEOUT_SECONDS)
        return from_message(operation, VolumeOperation)


@asynccontextmanager
async def connect_target_backups(settings: Settings) -> AsyncIterator[TargetBackupsClient]:
    async with connect(settings) as client:
        yield TargetBackupsClient(client.channel)


@asynccontextmanager
async def connect_backup_targets(settings: Settings) -> AsyncIterator[BackupTargetsClient]:
    async with connect(settings) as client:
        yield BackupTargetsClient(client.channel)


async def _call(method: Callable[..., Awaitable[T]], request: Any, timeout_seconds: float = CALL_TIMEOUT_SECONDS) -> T:
    return await method(request, timeout=timeout_seconds)
