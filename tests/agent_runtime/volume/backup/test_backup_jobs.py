"""BACKUP, VERIFY and FETCH with the real restic, against a directory."""

import asyncio
import mmap
import os
import shutil
import threading
import time
from collections.abc import AsyncIterator
from errno import EIO
from pathlib import Path
from typing import Any

import msgspec
import pytest
from lib.util.timeouts import TIMEOUT_SECONDS, eventually
from lib.volumes.backup_node import REPOSITORY, BackupNode, backup_node
from lib.volumes.pool import job_volume

from pyswarm.agent_runtime.kernel.files import btrfs
from pyswarm.agent_runtime.volume.backup import changed_files
from pyswarm.agent_runtime.volume.backup import jobs as backup_jobs
from pyswarm.agent_runtime.volume.backup.changed_files import TIMESTAMP_LAG_SECONDS, ChangeTracker
from pyswarm.agent_runtime.volume.freeze import FreezeBroken
from pyswarm.agent_runtime.volume.origin import VolumeOrigin
from pyswarm.agent_runtime.volume.volumes import Volume
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.restic import client, page_cache, retention
from pyswarm.common.restic.commands import ResticCommand
from pyswarm.common.restic.failures import RepositoryDamaged, WrongPassword
from pyswarm.common.restic.output import BackupMessage, parse_backup_message
from pyswarm.common.restic.process import ResticResult, run_restic
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[BackupNode]:
    async with backup_node(tmp_path / "node", tmp_path / "target") as node:
        yield node


@pytest.fixture(scope="module")
def target_with_backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("first")

    async def back_up() -> None:
        async with backup_node(root / "node", root / "target") as first:
            await first.create_target()
            [backup] = (await first.backups.backup(first.job(is_live=True))).volumes[0].backups
            assert (backup.is_live, backup.pause_seconds) == (True, 0)
            assert not first.pool.storage.exists()

    asyncio.run(back_up())
    return root / "target"


@pytest.fixture
def backed_up(node: BackupNode, target_with_backup: Path) -> BackupNode:
    shutil.copytree(target_with_backup, node.target)
    return node


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The restic commands so far that derive a key, with the number of files that each backup has not read."""
    runs = []

    async def record(command: ResticCommand, *arguments: Any) -> ResticResult:
        result, name = await run_restic(command, *arguments), command.arguments[0]
        if name == "backup" and result.status == 0:
            runs.append(f"backup skips {msgspec.json.decode(result.output)['files_unmodified']}")
        elif name != "version":
            runs.append(name)
        return result

    monkeypatch.setattr(client, "run_restic", record)
    return runs


@pytest.mark.long
async def test_another_node_restores_what_the_frozen_pass_read(backed_up: BackupNode, tmp_path: Path) -> None:
    data = backed_up.data
    os.chown(data, 70, 71)
    data.chmod(0o2750)
    os.setxattr(data / "rows", "user.note", b"x")
    (data / "hard").hardlink_to(data / "rows")
    (data / "dangling").symlink_to("/nowhere")
    (data / os.fsdecode(b"-\xff\n")).touch()
    backed_up.on_freeze = lambda: (data / "rows").write_text("new")
    backed_up.on_thaw = lambda: (data / "rows").write_text("late")

    made = (await backed_up.backups.backup(backed_up.job())).volumes[0]
    _recent, latest = made.backups
    assert (latest.id, latest.target, latest.pause_seconds) == (made.backup_id, "nas", 3.0)  # two freezes

    async with backup_node(tmp_path / "other", backed_up.target) as other:
        for _ in range(2):
            assert (await other.backups.fetch(other.job())).volumes[0].backup_id == made.backup_id
    for folder in (other.copies.path("c1"), other.restore_with_restic_alone()):
        restored = folder / "_data"
        status = restored.stat()
        assert (status.st_uid, status.st_gid, status.st_mode) == (70, 71, 0o42750)
        assert sorted(os.listdir(restored)) == sorted(os.listdir(data))
        assert (restored / "rows").read_text() == "new"
        assert (restored / "rows").samefile(restored / "hard")
        assert os.getxattr(restored / "rows", "user.note") == b"x"
        assert msgspec.json.decode((folder / "volume.json").read_bytes(), type=Volume).labels == {"team": "shop"}


@pytest.mark.long
async def test_a_protected_backup_outlasts_its_policy_and_a_verification(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "MINIMUM_AGE_SECONDS", 0)
    backed_up.weaken_key()
    restic = backed_up.restic()
    (first,) = await restic.snapshots()
    await restic.protect(first)
    (backed_up.data / "rows").write_text("new")
    for run in (backed_up.backups.backup, backed_up.backups.backup, backed_up.backups.verify):
        listed = (await run(backed_up.job(is_live=True))).volumes[0].backups
        assert [(each.id == first.short_id, each.is_protected) for each in listed] == [(True, True), (False, False)]
    await backed_up.backups.fetch(backed_up.job(backup_id=first.short_id))
    assert (backed_up.copies.path("c1") / "_data/rows").read_text() == "old"

    await restic.unprotect(first, await restic.all_snapshots())
    made = (await backed_up.backups.backup(backed_up.job(is_live=True, retention="last=1"))).volumes[0]
    assert [each.short_id for each in await restic.all_snapshots()] == [made.backup_id]


@pytest.mark.long
async def test_a_protected_backup_does_not_expire_while_its_marker_is_unreadable(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "MINIMUM_AGE_SECONDS", 0)
    backed_up.weaken_key()
    restic = backed_up.restic()
    (first,) = await restic.snapshots()
    await restic.protect(first)
    (marker,) = (file for file in backed_up.target.glob(f"{REPOSITORY}/snapshots/*") if file.name != first.id)
    marker.chmod(0o600)
    marker.write_bytes(b"what a failing store has returned")
    made = (await backed_up.backups.backup(backed_up.job(is_live=True))).volumes[0]
    assert [each.short_id for each in await restic.snapshots()] == [first.short_id, made.backup_id]


@pytest.mark.long
async def test_a_backup_is_listed_only_if_it_was_marked_complete_but_also_if_expiry_fails(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_to_write(command: ResticCommand, *arguments: Any) -> ResticResult:
        if command.arguments[0] in statuses:
            return ResticResult(statuses[command.arguments[0]], b"", ("no space left on device",))
        return await run_restic(command, *arguments)

    monkeypatch.setattr(retention, "MINIMUM_AGE_SECONDS", 0)
    monkeypatch.setattr(client, "run_restic", fail_to_write)
    backed_up.weaken_key()
    statuses = {"tag": 0}  # as restic exits after it has failed to save the snapshot
    (first,) = await backed_up.restic().snapshots()
    with pytest.raises(FailedPrecondition, match="failed to mark"):
        await backed_up.backups.backup(backed_up.job(is_live=True))
    assert await backed_up.restic().snapshots() == [first]

    statuses = {"forget": 1}
    made = (await backed_up.backups.backup(backed_up.job(is_live=True))).volumes[0]
    assert [each.id for each in made.backups] == [first.short_id, made.backup_id]


@pytest.mark.long
async def test_a_snapshot_of_other_files_is_not_restored_as_a_volume(backed_up: BackupNode, tmp_path: Path) -> None:
    backed_up.weaken_key()
    (tmp_path / "volume.json").write_text("{}")
    (tmp_path / "_data").symlink_to(backed_up.data)
    await backed_up.restic().backup(tmp_path, ["_data", "volume.json"])
    with pytest.raises(FailedPrecondition, match="is not a backup of a volume"):
        await backed_up.backups.fetch(backed_up.job())
    assert list(backed_up.copies.root.iterdir()) == []


@pytest.mark.long
async def test_a_broken_freeze_leaves_no_backup_and_verify_removes_its_drafts(backed_up: BackupNode) -> None:
    def break_freeze() -> None:
        if len(backed_up.storage.freezes) == 2:
            raise FreezeBroken("unpaused")

    (backed_up.data / "rows").write_text("torn")
    backed_up.on_thaw = break_freeze
    with pytest.raises(FreezeBroken):
        await backed_up.backups.backup(backed_up.job())
    await backed_up.backups.fetch(backed_up.job())
    assert (backed_up.copies.path("c1") / "_data/rows").read_text() == "old"
    assert len((await backed_up.backups.verify(backed_up.job())).volumes[0].backups) == 1
    assert len(list((backed_up.target / REPOSITORY / "snapshots").iterdir())) == 1


@pytest.mark.long
async def test_a_damaged_repository_fails_fetch_and_verify(backed_up: BackupNode) -> None:
    for pack in (backed_up.target / REPOSITORY).glob("data/*/*"):
        pack.write_bytes(bytes(pack.stat().st_size))
    for run in (backed_up.backups.fetch, backed_up.backups.verify):
        with pytest.raises(RepositoryDamaged):
            await run(backed_up.job())
    assert list(backed_up.copies.root.iterdir()) == []


@pytest.mark.long
async def test_a_wrong_key_an_unknown_id_and_a_lost_config_change_nothing(backed_up: BackupNode) -> None:
    with pytest.raises(WrongPassword):
        await backed_up.backups.backup(backed_up.job(key="wrong"))
    with pytest.raises(NotFound, match="does not identify a backup"):
        await backed_up.backups.fetch(backed_up.job(backup_id="--help"))
    (backed_up.target / REPOSITORY / "config").unlink()
    with pytest.raises(RepositoryDamaged, match="config"):
        await backed_up.backups.backup(backed_up.job())
    assert len(list((backed_up.target / REPOSITORY / "keys").iterdir())) == 1


@pytest.mark.long
async def test_a_cluster_volume_is_restored_as_of_its_snapshot_or_from_before_its_conversion(
    backed_up: BackupNode,
) -> None:
    data = await backed_up.storage.create(job_volume("db"))
    os.chown(data, 70, 71)
    data.chmod(0o2750)
    with (data / "rows").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        backed_up.on_freeze = lambda: mapping.write(b"O")
        backed_up.on_thaw = lambda: mapping.write(b"L")
        mapping[2:] = b"D"
        result = await backed_up.backups.backup(backed_up.job(is_in_pool=True, is_live=True))
    before_conversion, latest = result.volumes[0].backups
    assert (latest.is_live, latest.pause_seconds) == (False, 1.5)

    copy = await backed_up.fetch_into_pool("c2")
    assert btrfs.is_subvolume(copy)
    for restored in (copy, backed_up.restore_with_restic_alone() / "_data"):
        assert (restored.stat().st_uid, restored.stat().st_gid, restored.stat().st_mode) == (70, 71, 0o42750)
        assert {file.name: file.read_text() for file in restored.iterdir()} == {"rows": "OlD"}

    (snapshot,) = (backed_up.target / REPOSITORY).glob(f"snapshots/{latest.id}*")
    snapshot.write_bytes(bytes(snapshot.stat().st_size))
    shutil.rmtree(backed_up.storage.directory / "cache")
    with pytest.raises(RepositoryDamaged, match=f"{latest.id} cannot be read, and may be the latest"):
        await backed_up.fetch_into_pool("c3")
    assert (await backed_up.fetch_into_pool("c3", backup_id=before_conversion.id) / "rows").read_text() == "old"
    assert (data / "rows").read_text() == "OLD"
    assert not any((backed_up.pool.root / "tmp").iterdir())


@pytest.mark.long
async def test_a_cluster_volumes_backup_skips_only_files_that_cannot_have_changed(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    skipped = []

    def record(summary: bytes) -> BackupMessage | None:
        skipped.append(msgspec.json.decode(summary)["files_unmodified"])
        return parse_backup_message(summary)

    monkeypatch.setattr(client, "parse_backup_message", record)
    data, job = await backed_up.storage.create(job_volume("db")), backed_up.job(is_in_pool=True)
    (data / "photo").write_text("static")
    with (data / "rows").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        await backed_up.backups.backup(job)
        monkeypatch.setattr(changed_files, "WRITE_SECONDS_MAX", 0)  # from here on, no file is recent
        for letter in (b"O", b"L"):
            mapping.write(letter)
            await backed_up.backups.backup(job)
    assert skipped == [0, 0, 1]
    restored = backed_up.restore_with_restic_alone() / "_data"
    assert {file.name: file.read_text() for file in restored.iterdir()} == {"rows": "OLd", "photo": "static"}


@pytest.mark.long
async def test_a_local_volumes_backup_skips_only_files_that_cannot_have_changed(
    backed_up: BackupNode, runs: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    backed_up.weaken_key()
    (backed_up.data / "photo").write_text("static")
    await eventually(lambda: time.time() > (backed_up.data / "photo").stat().st_ctime + TIMESTAMP_LAG_SECONDS)

    async def back_up() -> bytes:
        made = (await backed_up.backups.backup(backed_up.job())).volumes[0]
        return await backed_up.restic().dump(made.backup_id, "_data/rows")

    flush = ChangeTracker.flush
    with (backed_up.data / "rows").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        # Only the first write to the page sets the ctime, and the warm-up reads the file after that one.
        with monkeypatch.context() as patch:
            patch.setattr(ChangeTracker, "flush", lambda self: (flush(self), mapping.write(b"O")))
            backed_up.on_freeze = lambda: len(backed_up.storage.freezes) == 2 and mapping.write(b"L")
            assert await back_up() == b"OLd"
        mapping.write(b"D")
        await eventually(lambda: time.time() > (backed_up.data / "rows").stat().st_ctime + TIMESTAMP_LAG_SECONDS)
        assert await back_up() == b"OLD"
    # `volume.json` and `photo` do not change.
    assert runs[:2] == ["backup skips 0", "backup skips 2"]
    assert runs[5:] == ["backup skips 2", "backup skips 3", "tag", "snapshots", "dump"]


@pytest.mark.long
@pytest.mark.parametrize("is_trackable", [False, True])
async def test_the_frozen_pass_reads_every_file_if_changes_are_not_tracked(
    backed_up: BackupNode, runs: list[str], monkeypatch: pytest.MonkeyPatch, is_trackable: bool
) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(EIO, "Input/output error")

    monkeypatch.setattr(backup_jobs, "can_track_changes", lambda _directory: is_trackable)
    monkeypatch.setattr(backup_jobs, "_DRAFTS_MAX", 0)
    monkeypatch.setattr(changed_files, "syncfs", fail)
    backed_up.weaken_key()
    await backed_up.backups.backup(backed_up.job())
    assert runs[-4:] == ["backup skips 0", "tag", "snapshots", "forget"]


@pytest.mark.long
async def test_only_the_latest_parent_backups_are_remembered(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_jobs, "_PARENTS_MAX", 2)
    backed_up.weaken_key()
    backed_up.backups._parent_ids.update({"first": "1", "second": "2"})
    made = (await backed_up.backups.backup(backed_up.job())).volumes[0]
    assert list(backed_up.backups._parent_ids.values()) == ["2", made.backup_id]


@pytest.mark.long
async def test_a_local_volume_is_backed_up_after_its_last_backup_was_removed(backed_up: BackupNode) -> None:
    backed_up.weaken_key()
    removed = (await backed_up.backups.backup(backed_up.job())).volumes[0].backup_id
    next((backed_up.target / REPOSITORY).glob(f"snapshots/{removed}*")).unlink()
    made = (await backed_up.backups.backup(backed_up.job())).volumes[0]
    assert await backed_up.restic().dump(made.backup_id, "_data/rows") == b"old"


@pytest.mark.long
async def test_a_write_error_fails_a_restore_even_if_restic_has_finished(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    restore, has_finished = client.Restic.restore, threading.Event()

    async def restore_and_signal(restic: client.Restic, backup_id: str, directory: Path) -> None:
        await restore(restic, backup_id, directory)
        has_finished.set()

    def fail(_descriptor: int) -> None:
        assert has_finished.wait(TIMEOUT_SECONDS)
        raise OSError(EIO, "Input/output error")

    monkeypatch.setattr(client.Restic, "restore", restore_and_signal)
    monkeypatch.setattr(backup_jobs, "_FLUSH_SECONDS", 0)
    monkeypatch.setattr(backup_jobs, "syncfs", fail)
    backed_up.weaken_key()
    with pytest.raises(FailedPrecondition, match="Input/output error"):
        await backed_up.backups.fetch(backed_up.job())
    assert list(backed_up.copies.root.iterdir()) == []


@pytest.mark.long
async def test_a_cluster_volume_is_backed_up_at_its_limit_and_after_a_damaged_backup(backed_up: BackupNode) -> None:
    data = await backed_up.storage.create(job_volume("db"))
    (data / "rows").write_bytes(os.urandom(1 << 20))
    btrfs.sync(data)
    btrfs.set_limit(data, 1 << 19)
    (snapshot,) = (backed_up.target / REPOSITORY).glob("snapshots/*")
    snapshot.write_bytes(bytes(snapshot.stat().st_size))
    made = (await backed_up.backups.backup(backed_up.job(is_in_pool=True))).volumes[0]
    restored = await backed_up.fetch_into_pool("c2", backup_id=made.backup_id) / "rows"
    assert restored.read_bytes() == (data / "rows").read_bytes()
    assert restored.stat().st_mtime_ns == (data / "rows").stat().st_mtime_ns


@pytest.mark.long
async def test_only_a_snapshot_is_evicted_from_the_page_cache(
    backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    directories: set[Path] = set()
    monkeypatch.setattr(page_cache, "_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(page_cache, "evict_read_pages", lambda _pid, directory: directories.add(directory))
    backed_up.weaken_key()
    await backed_up.backups.backup(backed_up.job(is_live=True))
    await backed_up.storage.create(job_volume("db"))
    await backed_up.backups.backup(backed_up.job(is_in_pool=True))
    assert [directory.parent for directory in directories] == [backed_up.pool.root / "tmp"]


@pytest.mark.long
async def test_volumes_of_both_drivers_share_one_freeze(backed_up: BackupNode) -> None:
    shutil.copytree(backed_up.target / REPOSITORY, backed_up.target / "logs")
    logs = await backed_up.storage.create(job_volume("logs"))
    backed_up.on_freeze = (logs / "frozen").touch
    backed_up.on_thaw = lambda: len(backed_up.storage.freezes) == 2 and (logs / "thawed").touch()
    job = backed_up.job(name="logs", is_in_pool=True, repository="logs")
    job.volumes.extend(backed_up.job().volumes)
    job.operation_id = "op1"
    made = (await backed_up.backups.backup(job)).volumes
    assert [(volume.name, volume.backups[-1].operation_id) for volume in made] == [("logs", "op1"), ("db", "op1")]
    assert backed_up.storage.freezes == [["db"], ["db", "logs"]]
    assert os.listdir(await backed_up.fetch_into_pool("c2", name="logs", repository="logs")) == ["frozen"]


async def test_a_local_volume_is_not_backed_up_in_place_of_a_missing_cluster_volume(node: BackupNode) -> None:
    with pytest.raises(NotFound, match="not in this node's pool"):
        await node.backups.backup(node.job(is_in_pool=True))


@pytest.mark.long
@pytest.mark.needs("restic")
async def test_nothing_is_written_where_the_target_is_not_mounted(node: BackupNode) -> None:
    with pytest.raises(FailedPrecondition, match="does not see the backup target"):
        await node.backups.backup(node.job())
    assert not node.target.exists()


@pytest.mark.parametrize(
    ("name", "message"),
    [("gone", "does not exist"), ("nfs", "not a plain"), ("linked", "not a plain"), ("unused", "has no data")],
)
async def test_a_volume_without_local_data_is_refused(node: BackupNode, name: str, message: str) -> None:
    node.volumes.create("nfs", {}, VolumeOrigin("", {"type": "nfs"}))
    node.volumes.create("unused", {})
    node.volumes.create("linked", {})
    node.volumes.directory("linked").symlink_to(node.data)
    with pytest.raises(SwarmError, match=message):
        await node.backups.backup(node.job(name=name))


async def test_a_node_without_restic_says_what_to_install(node: BackupNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(FailedPrecondition, match="/usr/local/bin/restic"):
        await node.backups.backup(node.job())


@pytest.mark.long
async def test_the_merge_state_is_restored_as_the_frozen_pass_read_it(backed_up: BackupNode) -> None:
    await backed_up.backups.fetch(backed_up.job(copy_id="earlier"))
    assert not (backed_up.copies.path("earlier") / "merge-state").exists()

    state = backed_up.data.with_name("merge-state")
    backed_up.on_freeze = lambda: atomic_write(state, f"freeze {len(backed_up.storage.freezes)}", sync=Sync.NONE)
    backed_up.on_thaw = lambda: state.unlink()
    await backed_up.backups.backup(backed_up.job())
    await backed_up.backups.fetch(backed_up.job())
    assert (backed_up.copies.path("c1") / "merge-state").read_text() == "freeze 2"


@pytest.mark.long
async def test_a_live_backup_is_repeated_after_a_merge(backed_up: BackupNode, monkeypatch: pytest.MonkeyPatch) -> None:
    state = backed_up.data.with_name("merge-state")

    async def merge_once(command: ResticCommand, *arguments: Any) -> ResticResult:
        result = await run_restic(command, *arguments)
        if command.arguments[0] == "backup" and not state.exists():
            (backed_up.data / "rows").write_text("merged")
            state.write_text("manifest")
        return result

    monkeypatch.setattr(client, "run_restic", merge_once)
    await backed_up.backups.backup(backed_up.job(is_live=True))
    await backed_up.backups.fetch(backed_up.job())
    copy = backed_up.copies.path("c1")
    assert [(copy / name).read_text() for name in ("_data/rows", "merge-state")] == ["merged", "manifest"]
