"""The client's methods for backups of volumes and of the cluster state, and for what else can be brought back."""

import os

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import FilePath, require_booleans
from pyswarm.cli.api.connection import ConnectedClient
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.library import cluster_backup
from pyswarm.cli.library.volumes import backups
from pyswarm.cli.library.volumes.saved_data import SavedData, list_saved_data
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.volumes import Backup, VolumeOperation


class BackupClient(ConnectedClient):
    """A part of `Client`. `node` chooses among the local volumes of one name."""

    async def backup_volume(
        self, name: str, *, target: str = "", node: str = "", live: bool = False, wait: bool = True
    ) -> VolumeOperation:
        """Back up a volume and those that are mounted with it, as `pyswarm volume backup` does."""
        require_booleans(live=live, wait=wait)
        operation = await backups.start_backup(VolumesClient(self), name, node=node, target=target, is_live=live)
        return await self._outcome(operation, wait=wait)

    async def volume_backups(self, name: str, *, node: str = "") -> list[Backup]:
        """Return a volume's backups, the newest first."""
        report = await backups.find_volume(VolumesClient(self), name, node=node)
        return sorted(report.volume.backups, key=lambda backup: -backup.created_at)

    async def verify_volume(self, name: str, *, node: str = "", wait: bool = True) -> VolumeOperation:
        """Check a volume's backups and standby, as `pyswarm volume verify` does."""
        require_booleans(wait=wait)
        return await self._outcome(await VolumesClient(self).verify(name, node=node), wait=wait)

    async def restore_volume(
        self,
        name: str,
        id: str | None = None,
        *,
        new_name: str | None = None,
        node: str = "",
        to_node: str = "",
        only: bool = False,
        wait: bool = True,
    ) -> VolumeOperation:
        """Restore a backup, snapshot or saved copy, as `pyswarm volume restore --yes` does. Replaced data is saved."""
        require_booleans(only=only, wait=wait)
        if "" in (id, new_name):  # an unset variable must not replace the volume, or select another backup
            raise InvalidArgument(f"{'id' if id == '' else 'new_name'} is empty", remedy="Give it a value, or omit it.")

        plan = await backups.plan_restore(
            VolumesClient(self), name, node=node, id=id or "", new_name=new_name or "", to_node=to_node, only=only
        )
        notices.warn_each(plan.warnings)
        return await self._outcome(await plan.apply(self), wait=wait)

    async def saved_data(self, stack: str = "") -> list[SavedData]:
        """Return all that can be brought back, the newest first, as `pyswarm data ls` does."""
        saved = await list_saved_data(self, stack)
        for node, error in saved.failures:
            notices.warn(f"the saved files of node {node_name(node)} are missing: {error.message}", remedy=error.remedy)
        return saved.items

    async def backup_cluster(self, file: FilePath, *, key_file: FilePath) -> BackupMetadata:
        """Write the cluster state to an encrypted file, as `pyswarm backup` does. A missing key file is created."""
        path, key = cluster_backup.prepare_backup(os.fspath(file), os.fspath(key_file))
        _, metadata = await cluster_backup.write_backup(self, path, key)
        return metadata

    async def _outcome(self, operation: VolumeOperation, *, wait: bool) -> VolumeOperation:
        return await backups.wait_for_operation(self._settings, operation) if wait else operation
