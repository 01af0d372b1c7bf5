"""An asynchronous client for one restic repository.

A backup is made in two steps: `save_draft` writes a snapshot tagged `incomplete`, and `complete` retags it once the
caller knows that it is whole and consistent. A crash in between leaves a draft, which `forget` later removes.
Tagging it complete from the start would save a process, but a read error and then a crash would list a partial backup.
The passwords are random and need no stretching, but restic cannot lower scrypt's cost of a second for each backup.
A backup is protected from expiry by a marker: a snapshot of its own, with the tag `protects=ID`.
Without pyswarm, the latest backup of the repository PATH is restored by:

    export RESTIC_PASSWORD=$(printf %s PATH | openssl dgst -sha256 -hmac "$KEY" -r | cut -d' ' -f1)
    restic --repo URL/PATH restore latest --tag complete --target DIRECTORY
"""

import asyncio
import os
import tempfile
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Final

from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.log import get_logger
from pyswarm.common.restic import cache, commands
from pyswarm.common.restic.commands import BackupPass, ResticCommand
from pyswarm.common.restic.failures import (
    OFFICIAL_RESTIC_REMEDY,
    ParentMissing,
    RepositoryDamaged,
    RepositoryLocked,
    RepositoryMissing,
    SnapshotVanished,
    WrongPassword,
    explain_failure,
    failed_to_remove,
    reports_damage,
    unreadable_snapshots,
)
from pyswarm.common.restic.output import (
    BackupMessage,
    ResticNode,
    ResticSnapshot,
    parse_backup_message,
    parse_node,
    parse_snapshots,
    parse_version,
    protected_ids,
    unexpected_output,
)
from pyswarm.common.restic.process import Input, ResticResult, run_restic, stream_restic
from pyswarm.common.restic.repository import CLUSTER_REPOSITORY, Repository
from pyswarm.common.restic.retention import expired_snapshots
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError

log = get_logger(__name__)

_MARKER_FILE: Final = "protected-backup"

BackupChoice = Callable[[Sequence[ResticSnapshot]], ResticSnapshot | None]
"""Picks one of a repository's backups, which are given oldest first."""


class Restic:
    """Runs restic commands. Failures raise a SwarmError with a remedy (failures.py), and cancellation stops restic.

    `cache_directory` is created if necessary, and also holds restic's temporary files. Without one, nothing is cached.
    """

    def __init__(self, repository: Repository, cache_directory: Path | None = None) -> None:
        self.repository = repository
        self._cache_directory = cache_directory
        self._version: tuple[int, int] | None = None

    async def init(self) -> None:
        """Create the repository. Call this only after RepositoryMissing."""
        keys = Path(self.repository.location, "keys")
        # restic 0.14 would add a second master key, after which neither old nor new data can be read reliably.
        if self.repository.is_directory and await asyncio.to_thread(lambda: any(keys.glob("?" * 64))):
            raise RepositoryDamaged(
                f"the repository {self.repository.location} is damaged: its file `config` is missing",
                remedy="Put that file back, or move the directory away to start a new repository.",
            )
        await self._run(commands.INIT)

    async def ensure_exists(self) -> list[ResticSnapshot]:
        """Return the backups, after creating the repository if the store reports it missing.

        A volume's repository is created only if the cluster's repository exists. Otherwise a node that lacks the
        target's mount would back up to its own disk.
        """
        try:
            return await self.snapshots()
        except RepositoryMissing:
            if self.repository.path != CLUSTER_REPOSITORY:
                await self.require_cluster_repository()
        await self.init()
        return []

    async def require_cluster_repository(self) -> None:
        cluster = Restic(replace(self.repository, path=CLUSTER_REPOSITORY))
        try:
            await cluster._run(commands.READ_CONFIG)
        except WrongPassword:
            return  # a node has only its own volumes' passwords
        except RepositoryMissing:
            raise FailedPrecondition(
                f"this node does not see the backup target: there is no repository at {cluster.repository.location}",
                remedy="Mount the target's directory at the same path on every node. If the target was emptied, "
                "remove it and create it again.",
            ) from None

    async def snapshots(self) -> list[ResticSnapshot]:
        """Return the complete backups, oldest first."""
        return [snapshot for snapshot in await self.all_snapshots() if snapshot.is_complete]

    async def all_snapshots(self, *, is_strict: bool = False) -> list[ResticSnapshot]:
        """Return all snapshots, including drafts and those that users made with restic.

        restic skips a snapshot that it cannot read. With `is_strict`, that raises RepositoryDamaged.
        """
        listing = await self._run(commands.SNAPSHOTS)
        if is_strict and (unreadable := unreadable_snapshots(listing.error_lines)):
            raise RepositoryDamaged(
                f"nothing was pruned: in {self.repository.location}, snapshot {unreadable[0]} cannot be read",
                remedy="Run `restic check` on that repository, and follow its advice.",
            )
        return parse_snapshots(listing.output)

    async def backup(
        self,
        directory: Path,
        names: Sequence[str],
        keep: Mapping[str, int] | None = None,
        *,
        needs: Sequence[str] = (),
        also_keep: BackupChoice | None = None,
    ) -> ResticSnapshot:
        """Back up files of `directory` that nothing is writing, and apply the retention policy `keep`."""
        draft = await self.save_draft(directory, names, BackupPass.SINGLE)
        backup, snapshots, may_expire = await self.complete(draft, needs=needs)
        await self.forget(snapshots, keep if keep and may_expire else {}, newest=backup, also_keep=also_keep)
        return backup

    async def create_and_save_draft(
        self, directory: Path, names: Sequence[str], backup_pass: BackupPass = BackupPass.SINGLE, parent_id: str = ""
    ) -> BackupMessage:
        """Combine `ensure_exists` and `save_draft`, usually in a single restic process."""
        try:
            async with asyncio.TaskGroup() as tasks:
                probe = tasks.create_task(self._probe_after_delay())
                draft = await self.save_draft(directory, names, backup_pass, parent_id)
                probe.cancel()
            return draft
        except ExceptionGroup as errors:
            # A full pass does not read earlier snapshots, so it can succeed although one of them is damaged.
            if not isinstance(error := first_error(errors), RepositoryMissing | RepositoryDamaged | ParentMissing):
                raise error from None
        await self.ensure_exists()
        full_pass = BackupPass.FULL if backup_pass is BackupPass.INCREMENTAL else backup_pass
        return await self.save_draft(directory, names, full_pass)

    async def _probe_after_delay(self) -> None:
        """After a delay, raise if the store is unresponsive. A silent backup may just be loading its index."""
        await asyncio.sleep(commands.PROBE_DELAY_SECONDS)
        await self._run(commands.READ_CONFIG)

    async def save_draft(
        self, directory: Path, names: Sequence[str], backup_pass: BackupPass, parent_id: str = ""
    ) -> BackupMessage:
        """Save `names` as `/NAME`, wherever `directory` is, and return restic's summary."""
        return _summary(await self._run(commands.backup(names, backup_pass, parent_id), directory))

    async def save_blob(self, digest: str, content: Input, *, needs: Sequence[str] = ()) -> BackupMessage:
        """Save a stream as a draft: restic cannot tell a stream that broke off from one that has ended."""
        return _summary(await self._run(commands.save_blob(digest, needs), stdin=content))

    async def complete_blobs(self, drafts: Sequence[BackupMessage]) -> None:
        """Only a listing proves that this has worked, as in `complete`."""
        await self._run(commands.complete_blobs([draft.snapshot_id for draft in drafts]))

    async def complete(
        self,
        draft: BackupMessage,
        *,
        allocated_bytes: int = 0,
        pause_seconds: float = 0.0,
        is_live: bool = False,
        operation_id: str = "",
        needs: Sequence[str] = (),
    ) -> tuple[ResticSnapshot, list[ResticSnapshot], bool]:
        """Turn a draft into a backup, which changes its id. Return it, all snapshots for `forget`, and whether backups
        may expire: a snapshot that restic has skipped as unreadable may be the marker of a protected one.
        """
        await self._run(
            commands.complete(
                draft.snapshot_id,
                size_bytes=draft.total_bytes_processed,
                allocated_bytes=allocated_bytes,
                pause_seconds=pause_seconds,
                is_live=is_live,
                operation_id=operation_id,
                needs=needs,
            )
        )
        listing = await self._run(commands.SNAPSHOTS)
        if unreadable := unreadable_snapshots(listing.error_lines):
            log.warning("no backup expires while a snapshot is unreadable", path=self.repository.path, id=unreadable[0])
        for snapshot in (snapshots := parse_snapshots(listing.output)):
            if snapshot.is_complete and snapshot.original.startswith(draft.snapshot_id):
                return snapshot, snapshots, not unreadable
        # `restic tag` exits with 0 even if it could not save the snapshot.
        raise FailedPrecondition(
            f"failed to mark snapshot {draft.snapshot_id[:8]} in {self.repository.location} as complete",
            remedy="Check that the target has free space and that nothing else writes to it, and back up again.",
        )

    async def forget(
        self,
        snapshots: Sequence[ResticSnapshot],
        keep: Mapping[str, int],
        *,
        newest: ResticSnapshot | None = None,
        drafts_max: int = 0,
        also_keep: BackupChoice | None = None,
    ) -> list[ResticSnapshot]:
        """Remove drafts and expired backups, and return the remaining backups. Only `prune` frees their space.

        Ages are counted back from `newest`, the backup that was just made. Without it, no backup expires.
        If none does, up to `drafts_max` drafts are left for a later call, which saves a restic process.
        """
        backups = [snapshot for snapshot in snapshots if snapshot.is_complete]
        expired = []
        if newest is not None:
            expired = expired_snapshots(backups, keep, now=newest.created_at, protected_ids=protected_ids(snapshots))
        if also_keep is not None:
            kept = also_keep(backups)
            expired = [backup for backup in expired if backup != kept]
        removed = {snapshot.id for snapshot in snapshots if snapshot.is_draft} | {backup.id for backup in expired}
        if expired or len(removed) > drafts_max:
            await self._run(commands.forget(sorted(removed)))
        for backup in expired:
            log.info("deleted an expired backup", repository=self.repository.path, id=backup.short_id, made=backup.time)
        return [backup for backup in backups if backup.id not in removed]

    async def remove(self, snapshots: Sequence[ResticSnapshot]) -> None:
        await self._run(commands.forget([snapshot.id for snapshot in snapshots]))

    async def protect(self, backup: ResticSnapshot) -> None:
        """Save a marker. A `forget` that has listed the snapshots before this returns can still remove the backup."""
        with tempfile.TemporaryDirectory(prefix="pyswarm-marker-") as directory:
            await asyncio.to_thread(Path(directory, _MARKER_FILE).write_text, backup.id)
            await self._run(commands.protect(backup.id, _MARKER_FILE), Path(directory))

    async def unprotect(self, backup: ResticSnapshot, snapshots: Sequence[ResticSnapshot]) -> None:
        """Remove the backup's markers that are among `snapshots`."""
        if marker_ids := [snapshot.id for snapshot in snapshots if snapshot.protected_id == backup.id]:
            await self._run(commands.forget(marker_ids))

    async def find_backup(self, backup_id: str = "") -> tuple[ResticSnapshot, list[ResticSnapshot]]:
        """Return the backup whose id starts with `backup_id`, by default the latest, and all backups."""
        listing = await self._run(commands.SNAPSHOTS)
        backups = [snapshot for snapshot in parse_snapshots(listing.output) if snapshot.is_complete]
        matches = [backup for backup in backups if backup.id.startswith(backup_id)]
        newest_ids = ", ".join(backup.short_id for backup in backups[:-6:-1])
        # restic skips such a snapshot and exits with 0, so an older backup would be mistaken for the latest.
        if not (backup_id and matches) and (unreadable := unreadable_snapshots(listing.error_lines)):
            raise RepositoryDamaged(
                f"the repository {self.repository.location} is damaged: snapshot {unreadable[0]} cannot be read, "
                f"and may be {'that' if backup_id else 'the latest'} backup",
                remedy=f"Give the id of another backup to restore that one. Newest first: {newest_ids or 'none'}.",
            )
        if not backups:
            raise NotFound(
                f"the repository {self.repository.location} has no complete backup",
                remedy="No backup has succeeded yet. Check that this is the right target.",
            )
        if backup_id and len(matches) != 1:
            raise NotFound(
                f"{backup_id} does not identify a backup in {self.repository.location}",
                remedy=f"The newest backups are {newest_ids}.",
            )
        return matches[-1], backups

    async def restored_bytes(self, backup: ResticSnapshot) -> int:
        """Return the disk space that a restore needs. restic 0.14 fills holes with zeros."""
        keeps_holes = await self.version() >= commands.SPARSE_SINCE
        return min(backup.allocated_bytes, backup.size_bytes) if keeps_holes else backup.size_bytes

    async def restore(self, snapshot_id: str, directory: Path) -> None:
        """Restore a snapshot into an empty directory, and read the files back to verify them."""
        await self._run(commands.restore(snapshot_id, str(directory), await self.version()))

    async def dump(self, snapshot_id: str, name: str) -> bytes:
        """Return the content of one file."""
        return (await self._run(commands.dump(snapshot_id, name))).output

    async def list_files(self, snapshot_id: str, path: str) -> AsyncGenerator[list[ResticNode], None]:
        """Yield the node at `path` and then, for a directory, its entries, in batches. Yield none if it is absent."""
        incomplete = b""
        async with aclosing(self._stream(commands.list_files(snapshot_id, path))) as chunks:
            async for chunk in chunks:
                *lines, incomplete = (incomplete + chunk).split(b"\n")
                if nodes := list(filter(None, map(parse_node, lines))):
                    yield nodes

    def read_file(self, snapshot_id: str, path: str) -> AsyncGenerator[bytes, None]:
        """Yield the content of a regular file. For a directory, restic would send an archive."""
        return self._stream(commands.read_file(snapshot_id, path))

    async def prune(self) -> None:
        """Delete the data that no snapshot refers to."""
        await self._run(commands.PRUNE)

    async def check(self, read_percent: int = 10) -> None:
        """Check the repository's structure, and read a random part of its data. Raises RepositoryDamaged."""
        await self._run(commands.check(read_percent))

    async def unlock(self) -> None:
        """Remove stale locks: those of dead processes of this machine, and those not refreshed for 30 minutes."""
        await self._run_once(commands.UNLOCK)

    async def version(self) -> tuple[int, int]:
        """Raises FailedPrecondition if restic is missing or too old."""
        if self._version is None:
            version = parse_version((await self._run_once(commands.VERSION)).output)
            if version < commands.OLDEST_VERSION:
                raise FailedPrecondition(
                    f"restic {version[0]}.{version[1]} on this node is too old: backups need 0.14 or later",
                    remedy=OFFICIAL_RESTIC_REMEDY,
                )
            self._version = version
        return self._version

    async def _stream(self, command: ResticCommand) -> AsyncGenerator[bytes, None]:
        def explain(result: ResticResult) -> SwarmError:
            return explain_failure(self.repository, command.arguments[0], result.status, result.error_lines)

        commands.check_supported(self.repository, await self.version())
        environment = commands.environment(self.repository, os.environ)
        async with aclosing(stream_restic(command.with_option("--no-cache"), environment, explain)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _run(
        self, command: ResticCommand, directory: Path | None = None, stdin: Input | None = None
    ) -> ResticResult:
        try:
            return await self._run_once(command, directory, stdin)
        except RepositoryLocked:
            await self.unlock()
        except SnapshotVanished as error:
            log.info("running restic again", reason=error)
        return await self._run_once(command, directory, stdin)

    async def _run_once(
        self, command: ResticCommand, directory: Path | None = None, stdin: Input | None = None
    ) -> ResticResult:
        name = command.arguments[0]
        if command != commands.VERSION:
            commands.check_supported(self.repository, await self.version())
        environment = commands.environment(self.repository, os.environ)
        if name == "backup":
            environment |= commands.BACKUP_VARIABLES
        if self._cache_directory is None:
            command = command.with_option("--no-cache")
        else:
            environment |= await asyncio.to_thread(cache.prepare_cache, self._cache_directory)
            command = command.with_option("--cleanup-cache")
        result = await run_restic(command, environment, directory, stdin)
        if self._cache_directory is not None and reports_damage(result.error_lines):
            await asyncio.to_thread(cache.remove_damaged_files, self._cache_directory)
        if result.status not in command.success_statuses or (name == "forget" and failed_to_remove(result.error_lines)):
            raise explain_failure(self.repository, name, result.status, result.error_lines)
        return result


def _summary(result: ResticResult) -> BackupMessage:
    summary = parse_backup_message(result.output)
    if summary is None or not summary.snapshot_id:
        raise unexpected_output("summary of a backup")
    return summary
