"""Which files of a `local` volume are marked, and when restic must read all of them instead."""

import mmap
import subprocess
import time
from pathlib import Path

import pytest
from lib.util.private_mounts import private_mounts
from lib.util.timeouts import eventually

from pyswarm.agent_runtime.volume.backup import changed_files
from pyswarm.agent_runtime.volume.backup.changed_files import TIMESTAMP_LAG_SECONDS, ChangeTracker, can_track_changes


async def until_no_longer_recent(file: Path) -> None:
    await eventually(lambda: time.time() > file.stat().st_ctime + TIMESTAMP_LAG_SECONDS)


async def test_only_changed_files_get_a_new_ctime_and_they_keep_their_mtime(tmp_path: Path) -> None:
    (data := tmp_path / "data/tables").mkdir(parents=True)
    unchanged, changed, outside = data / "unchanged", data / "changed", tmp_path / "outside"
    unchanged.touch()
    await until_no_longer_recent(unchanged)
    tracker = ChangeTracker(data.parent)
    changed.touch()
    outside.touch()
    (data / "link").symlink_to(outside)
    before = {file: file.stat() for file in (unchanged, changed, outside)}
    tracker.mark()
    assert tracker.is_reliable
    assert [file for file, status in before.items() if file.stat().st_ctime_ns != status.st_ctime_ns] == [changed]
    assert changed.stat().st_mtime_ns == before[changed].st_mtime_ns


def test_a_file_with_hard_links_is_marked_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tracker, marked = ChangeTracker(tmp_path), []
    monkeypatch.setattr(changed_files, "_update_ctime", lambda _root, path: marked.append(path))
    (tmp_path / "rows").touch()
    (tmp_path / "link").hardlink_to(tmp_path / "rows")
    tracker.mark()
    assert len(marked) == 1


@pytest.mark.long
async def test_after_a_flush_a_write_to_a_dirty_mapped_page_sets_the_ctime(tmp_path: Path) -> None:
    assert can_track_changes(tmp_path)
    (rows := tmp_path / "rows").write_text("old")
    with rows.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping.write(b"O")
        ChangeTracker(tmp_path).flush()
        before = rows.stat().st_ctime_ns
        await until_no_longer_recent(rows)
        mapping.write(b"L")
        assert rows.stat().st_ctime_ns != before


def test_a_clock_that_is_set_back_ends_the_tracking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tracker, offset = ChangeTracker(tmp_path), changed_files.wall_offset
    monkeypatch.setattr(changed_files, "wall_offset", lambda clock: offset(clock) - 1)
    tracker.mark()
    assert not tracker.is_reliable


@pytest.mark.kernel
def test_tmpfs_is_not_tracked_even_inside_a_volume(tmp_path: Path) -> None:
    (nested := tmp_path / "nested").mkdir()
    with private_mounts():
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", nested], check=True)
        (nested / "rows").touch()
        assert not can_track_changes(nested)
        tracker = ChangeTracker(tmp_path)
        tracker.mark()
    assert not tracker.is_reliable
