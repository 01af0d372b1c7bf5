"""The `cluster` repository of a backup target. Each snapshot has a backup file, and a file that names its source."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from pyswarm.common.backup.image_repository import Blobs, ImageRepository, newest_whole_backup
from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.log import get_logger
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.failures import RepositoryMissing, WrongPassword
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import CLUSTER_REPOSITORY, Repository, check_credentials, repository_password
from pyswarm.common.values.keep_policy import DEFAULT_KEEP, parse_keep
from pyswarm.proto.errors import FailedPrecondition, SwarmError

log = get_logger(__name__)

BACKUP_FILE: Final = "cluster-backup"
SOURCE_FILE: Final = "source.json"
KEEP: Final = f"last=10,{DEFAULT_KEEP}"
_DAY_SECONDS: Final = 24 * 3600


class BackupSource(msgspec.Struct, frozen=True):
    """The cluster that made a backup, and its name for the target."""

    cluster_id: str
    target_name: str


class ClusterRepository:
    """The restic repository that holds a cluster's backups. Methods fail with a SwarmError that has a remedy."""

    def __init__(self, url: str, *, key: str, credentials: Mapping[str, str]) -> None:
        check_credentials(url, credentials)
        self._url = url
        password = repository_password(key, CLUSTER_REPOSITORY)
        self._restic = Restic(Repository(url, CLUSTER_REPOSITORY, password, credentials))
        self.images = ImageRepository(url, key=key, credentials=credentials)

    async def check_owner(self, cluster_id: str, *, may_initialize: bool = False) -> ResticSnapshot | None:
        """Return the latest backup, if any. Raises if the repository belongs to another cluster or uses another key."""
        with self._explaining_errors():
            backups = await (self._restic.ensure_exists() if may_initialize else self._restic.snapshots())
        if backups and (owner := (await self._source_of(backups[-1])).cluster_id) != cluster_id:
            raise FailedPrecondition(
                f"{self._url} holds the backups of another cluster, {owner}",
                remedy="Give each cluster its own directory or prefix. To restore that cluster, run "
                "`pyswarm restore --target URL` on a machine that is not in a cluster.",
            )
        return backups[-1] if backups else None

    async def upload(
        self,
        directory: Path,
        source: BackupSource,
        *,
        previous: ResticSnapshot | None = None,
        needs: Sequence[str] = (),
        may_expire: bool = True,
    ) -> None:
        """Upload BACKUP_FILE from `directory`. If `may_expire`, older backups expire, except the newest whole one.

        `previous` is the result of `check_owner`, and `needs` has the digests of the backup's images. The first backup
        of each day also prunes this repository and that of the images.
        """
        await asyncio.to_thread((directory / SOURCE_FILE).write_bytes, msgspec.json.encode(source))
        keep, blobs = parse_keep(KEEP) if may_expire else {}, Blobs()
        try:
            if keep and needs:  # a backup without images is whole itself
                blobs = await self.images.all_blobs()
        except SwarmError as error:
            log.warning("no backup expires while the images cannot be listed", url=self._url, reason=error.message)
            keep = {}

        newest_whole = partial(newest_whole_backup, blobs=blobs)
        backup = await self._restic.backup(
            directory, [BACKUP_FILE, SOURCE_FILE], keep, needs=needs, also_keep=newest_whole
        )
        if previous is not None and previous.created_at // _DAY_SECONDS != backup.created_at // _DAY_SECONDS:
            await self._restic.prune()
            await self.images.prune(await self._restic.all_snapshots(is_strict=True))

    async def backups(self) -> list[ResticSnapshot]:
        """Return the backups, oldest first."""
        with self._explaining_errors():
            return await self._restic.snapshots()

    async def download(self, path: Path, snapshot_id: str = "") -> tuple[ResticSnapshot, BackupSource]:
        """Write a backup file to `path`; by default the latest."""
        with self._explaining_errors():
            backup, backups = await self._restic.find_backup(snapshot_id)
        try:
            source, content = await self._files_of(backup)
        except SwarmError as error:
            if older := [item.short_id for item in backups[: backups.index(backup)]]:
                error.remedy = f"{error.remedy} Or add `--snapshot ID` for an older backup: {', '.join(older[:-4:-1])}."
            raise
        await asyncio.to_thread(path.write_bytes, content)
        return backup, source

    async def _files_of(self, backup: ResticSnapshot) -> tuple[BackupSource, bytes]:
        try:
            async with asyncio.TaskGroup() as downloads:
                source = downloads.create_task(self._source_of(backup))
                content = await self._restic.dump(backup.id, BACKUP_FILE)
        except ExceptionGroup as errors:
            raise first_error(errors) from None
        return source.result(), content

    async def _source_of(self, backup: ResticSnapshot) -> BackupSource:
        try:
            return msgspec.json.decode(await self._restic.dump(backup.id, SOURCE_FILE), type=BackupSource)
        except msgspec.DecodeError as error:
            raise FailedPrecondition(
                f"snapshot {backup.short_id} in {self._restic.repository.location} is not a backup of a cluster",
                remedy="Remove it with `restic forget`.",
            ) from error

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except WrongPassword as error:
            raise FailedPrecondition(
                f"{self._url} holds backups that were encrypted with another key",
                remedy="Use the key file that this target was created with, or another URL.",
            ) from error
        except RepositoryMissing as error:
            raise FailedPrecondition(
                f"{self._url} holds no backup of a cluster: there is no repository `{CLUSTER_REPOSITORY}` in it",
                remedy="Check the URL. A directory must be mounted at the same path on every node.",
            ) from error
