"""Restore a cluster on this machine from a backup, which may first be downloaded from a backup target."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from pyswarm.cli import notices
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.after_restore import missing_images_step, paused_automation_text
from pyswarm.cli.view.cluster.membership import restored, stranded_volumes_text
from pyswarm.cli.view.volumes.backup_targets import steps_after_restore
from pyswarm.common.backup.cluster_repository import ClusterRepository
from pyswarm.common.backup.image_repository import has_image, newest_whole_backup
from pyswarm.common.backup.missing_images import SavedImages, ServiceWithoutImages
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import check_target_url, parse_credentials
from pyswarm.common.values.human import ago
from pyswarm.proto.errors import SwarmError

RESTORE_TIMEOUT_SECONDS = 120.0


async def download_backup(url: str, path: Path, *, key: str, credentials: bytes, snapshot_id: str) -> dict[str, str]:
    """Download a backup of the cluster state to `path`, and return the options that describe it to pyswarmd."""
    check_target_url(url)
    repository = ClusterRepository(url, key=key, credentials=parse_credentials(credentials))
    downloaded, source = await repository.download(path, snapshot_id)
    notices.note(f"downloaded backup {downloaded.short_id} of cluster {source.cluster_id}, made {_age(downloaded)}")
    options = {"target_name": source.target_name, "target_url": url}

    try:
        saved = await _find_saved_images(repository, downloaded, path.with_name("whole-backup"))
    except SwarmError as error:
        notices.warn(f"failed to check the backup's images; the state is restored anyway: {error}")
        return options
    if saved is None:
        return options

    saved_file = path.with_name("saved-images.json")
    await asyncio.to_thread(saved_file.write_bytes, msgspec.json.encode(saved))
    return {**options, "saved_images_file": str(saved_file)}


async def _find_saved_images(repository: ClusterRepository, backup: ResticSnapshot, path: Path) -> SavedImages | None:
    """Return None if the backup is whole. Otherwise warn, and download the newest whole backup before it to `path`."""
    blobs = await repository.images.blobs() if backup.needed_digests else {}
    if all(has_image(blobs, digest) for digest in backup.needed_digests):
        return None

    digests = frozenset(digest for digest in blobs if has_image(blobs, digest))
    older = [other for other in await repository.backups() if other.created_at < backup.created_at]
    whole = newest_whole_backup(older, blobs)
    incomplete = f"backup {backup.short_id} is incomplete: the target lacks some of its images"
    if whole is None:
        notices.warn(f"{incomplete}. No earlier backup is whole.")
        return SavedImages(digests)

    notices.warn_each(
        [f"{incomplete}. The newest whole backup is {whole.short_id}, made {_age(whole)}, without the later changes."]
    )
    try:
        await repository.download(path, whole.id)
    except SwarmError as error:
        notices.warn(f"failed to read backup {whole.short_id}, so no service can use its images: {error.message}")
        return SavedImages(digests)
    return SavedImages(digests, str(path))


def _age(backup: ResticSnapshot) -> str:
    return ago(backup.created_at, SYSTEM_CLOCK.now()).lower()


async def restore_cluster(settings: Settings, path: Path, key: str, options: Mapping[str, Any]) -> str:
    """Return a report of what was restored, and of the steps that remain."""
    await ensure_running(settings)
    reply = await ask(
        settings,
        "restore",
        timeout_seconds=RESTORE_TIMEOUT_SECONDS,
        say=notices.note,
        file=str(path),
        key=key,
        **options,
    )
    summary = restored(
        reply["node_id"], reply["services"], reply["nodes"], reply["removed"], is_autolocked=bool(reply.get("autolock"))
    )
    backed_up = reply.get("backed_up_volumes", ())
    # Reattaching a volume that has a backup would start its service without the data.
    stranded = [
        node
        for node in reply.get("stranded", ())
        if node["is_here"] or not node["volumes"] or not set(node["volumes"]) <= set(backed_up)
    ]
    without_images = msgspec.convert(reply.get("services_without_images", ()), list[ServiceWithoutImages])
    steps = steps_after_restore(reply.get("targets", ()), backed_up, missing_images_step(without_images))
    return summary + stranded_volumes_text(stranded) + steps + paused_automation_text(reply.get("automation", {}))
