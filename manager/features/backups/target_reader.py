"""Find volumes, backups and files in a backup target for one caller, and write the markers that protect backups.

volumes/target_contents.py has the decisions. Reading takes no lock and writes nothing, so a paused target can be read.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

import msgspec

from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.failures import RepositoryDamaged, RepositoryMissing
from pyswarm.common.restic.output import ResticNode, ResticSnapshot, protected_ids
from pyswarm.common.restic.repository import Repository, repository_password
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.features.backups import target_contents as contents
from pyswarm.manager.features.backups.cluster_backup_writer import store_credentials
from pyswarm.manager.features.backups.object_stores.listing import list_volume_directories
from pyswarm.manager.features.backups.rights import is_visible
from pyswarm.manager.features.backups.target_contents import CLUSTER_STATE, TargetVolume
from pyswarm.manager.features.volumes import lookup
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.volumes import ManagedVolume

_NAMES_MAX: Final = 10


class StoredBackup(NamedTuple):
    volume: TargetVolume
    snapshot: ResticSnapshot
    is_protected: bool = False


class _VolumeRecord(msgspec.Struct):
    """`/volume.json` of a backup. `created_at` is 0 for a cluster volume."""

    created_at: float


class TargetReader:
    """Every error is a SwarmError with a remedy. Objects that the caller may not see are treated as missing."""

    def __init__(
        self, snapshot: Snapshot, rights: Rights, *, target: str, reference: str = "", backup_id: str = ""
    ) -> None:
        """`reference` is a volume's NAME or NAME-ID. `target` defaults to the one in that volume's record."""
        self._snapshot, self._rights = snapshot, rights
        self._reference, self._backup_id = reference, backup_id
        named = snapshot.found_by(ManagedVolume, "volume", reference)
        records = [rec for rec in named if is_visible(rights, snapshot, TargetVolume(rec.name, rec.id))]
        self._recorded: TargetVolume | None = None
        if source := contents.recorded_source(snapshot, records, target=target, backup_id=backup_id):
            self.target, self._recorded = source
        else:
            self.target = lookup.one_target(snapshot, target) if target else contents.default_target(snapshot, records)
        self._credentials = store_credentials(snapshot, self.target)

    async def volumes(self) -> list[TargetVolume]:
        directories = await asyncio.to_thread(list_volume_directories, self.target.url, self._credentials)
        return [
            volume for volume in contents.volumes_in(directories) if is_visible(self._rights, self._snapshot, volume)
        ]

    async def backups(self) -> list[StoredBackup]:
        """Return the backups of all volumes that the reference matches."""
        return [backup for volume in await self._matching_volumes() for backup in await self._backups_of(volume)]

    async def one_volume(self) -> TargetVolume:
        """Return the volume that the reference and the backup's id select."""
        if self._recorded is not None:
            return self._recorded
        volumes = candidates = await self._matching_volumes()
        if len(volumes) > 1 and self._backup_id:
            backups = [backup for volume in volumes for backup in await self._backups_of(volume)]
            candidates = sorted({item.volume for item in backups if item.snapshot.id.startswith(self._backup_id)})
        if len(candidates) == 1:
            return candidates[0]
        # Do not pick the latest backup: it could be of an empty volume created after the original was removed.
        raise InvalidArgument(
            f"backup target {self.target.id} has {len(volumes)} volumes {self._reference}: "
            + ", ".join(map(self._label, volumes[:_NAMES_MAX])),
            remedy=f"Specify one of those, or give an ID from `pyswarm volume target browse {self.target.id} "
            f"{self._reference}`.",
        )

    def _label(self, volume: TargetVolume) -> str:
        return volume.reference if contents.record_of(self._snapshot, volume) else f"{volume.reference} (removed)"

    async def backup_of(self, volume: TargetVolume, backup_id: str) -> StoredBackup:
        return StoredBackup(volume, (await self._restic(volume).find_backup(backup_id))[0])

    async def files(self, backup: StoredBackup, path: str) -> AsyncGenerator[list[ResticNode], None]:
        """Yield a batch with only the node at `path` (from `snapshot_path`), then batches of its directory entries."""
        is_found = False
        async with aclosing(self._restic(backup.volume).list_files(backup.snapshot.id, path)) as batches:
            async for nodes in batches:
                if not is_found:
                    is_found = True
                    yield [nodes.pop(0)]
                yield nodes
        if not is_found:
            raise NotFound(
                f"backup {backup.snapshot.short_id} of volume {backup.volume.name} has no file "
                f"{contents.volume_path(path)!r}",
                remedy="Give the path from the root of the volume, not of the container, and not through a link. "
                f"`pyswarm volume target browse {self.target.id} {backup.volume.name} {backup.snapshot.short_id}` "
                "lists the files.",
            )

    async def regular_file(self, backup: StoredBackup, path: str) -> ResticNode:
        async with aclosing(self.files(backup, path)) as batches:
            (node,) = await anext(batches)
        if node.type != "file":
            kind = {"dir": "a directory", "symlink": "a symbolic link"}.get(node.type, "a special file")
            raise InvalidArgument(
                f"{contents.volume_path(path)!r} is {kind} in backup {backup.snapshot.short_id}",
                remedy="Name a regular file. An admin can restore the whole backup beside the volume: "
                f"`pyswarm volume target restore --as NAME {self.target.id} {backup.volume.name} "
                f"{backup.snapshot.short_id}`.",
            )
        return node

    async def content(self, backup: StoredBackup, file: ResticNode) -> AsyncGenerator[bytes, None]:
        size_bytes = 0
        async with aclosing(self._restic(backup.volume).read_file(backup.snapshot.id, file.path)) as chunks:
            async for chunk in chunks:
                size_bytes += len(chunk)
                yield chunk
        # restic takes the size before it reads a file, which may change meanwhile in a live backup.
        if size_bytes != file.size and not backup.snapshot.is_live:
            raise RepositoryDamaged(
                f"restic returned {size_bytes} bytes of a file that has {file.size}",
                remedy=f"Restore it from another backup, and run `pyswarm volume verify {backup.volume.name}`.",
            )

    async def is_of_cluster_volume(self, backup: StoredBackup) -> bool:
        record = await self._restic(backup.volume).dump(backup.snapshot.id, "volume.json")
        try:
            return not msgspec.json.decode(record, type=_VolumeRecord).created_at
        except msgspec.DecodeError:
            return False  # the file was truncated by a power failure, which only happens to `local` volumes

    async def set_protection(self, backup: StoredBackup, *, is_protected: bool) -> None:
        restic = self._restic(backup.volume)
        snapshots = await restic.all_snapshots()
        if not is_protected:
            await restic.unprotect(backup.snapshot, snapshots)
        elif backup.snapshot.id not in protected_ids(snapshots):
            await restic.protect(backup.snapshot)

    async def confirm_protection(self, backup: StoredBackup, *, is_protected: bool) -> StoredBackup:
        """Reread the backup from the target and return it. Raises unless its protection is `is_protected`."""
        if (expected := backup._replace(is_protected=is_protected)) not in await self._backups_of(backup.volume):
            raise FailedPrecondition(
                f"backup {backup.snapshot.short_id} of {backup.volume.name} expired or was changed meanwhile",
                remedy=f"`pyswarm volume target browse {self.target.id} {backup.volume.name}` lists the backups.",
            )
        return expected

    async def _matching_volumes(self) -> Sequence[TargetVolume]:
        if self._reference == CLUSTER_STATE.name and self._rights.is_admin:
            return [CLUSTER_STATE]
        volumes = await self.volumes()
        matching = [volume for volume in volumes if volume.name == self._reference]
        if matching := matching or [volume for volume in volumes if volume.reference == self._reference]:
            return matching
        raise NotFound(
            f"backup target {self.target.id} has no backups of a volume {self._reference[:255]!r}",
            remedy=f"`pyswarm volume target browse {self.target.id}` lists its volumes.",
        )

    async def _backups_of(self, volume: TargetVolume) -> list[StoredBackup]:
        try:
            snapshots = await self._restic(volume).all_snapshots()
        except RepositoryMissing:
            if volume == CLUSTER_STATE:
                raise
            return []  # left by a failed first backup; it must not hide other volumes with the same name
        protected = protected_ids(snapshots)
        return [StoredBackup(volume, item, item.id in protected) for item in snapshots if item.is_complete]

    def _restic(self, volume: TargetVolume) -> Restic:
        password = repository_password(self.target.key, volume.repository)
        return Restic(Repository(self.target.url, volume.repository, password, self._credentials))
