"""A copy in passes equals its source, by the digest that moves and restores use."""

import mmap
import os
import shutil
import threading
import time
from pathlib import Path

import pytest

from pyswarm.agent_runtime.volume.copies.digest import tree_digest
from pyswarm.agent_runtime.volume.points import local_copy
from pyswarm.agent_runtime.volume.points.local_copy import LocalCopy, is_unchanged
from pyswarm.agent_runtime.volume.points.mirror import Base, Mirror
from pyswarm.proto.errors import ResourceExhausted

MB = 1 << 20


def digest(root: Path) -> str:
    return tree_digest(root, threading.Event())


def folder(path: Path) -> Path:
    path.mkdir(parents=True)
    return path


def settle(mirror: Mirror) -> None:
    mirror.settled_before_ns = time.time_ns()


def wait_for_next_tick(file: Path) -> None:
    """Timestamps have the resolution of a kernel tick."""
    file.touch()
    first = file.stat().st_ctime_ns
    while file.stat().st_ctime_ns == first:
        file.touch()


@pytest.fixture
def source(tmp_path: Path) -> Path:
    source = folder(tmp_path / "source")
    for name in ("a", "b"):
        (folder(source / name) / "file").write_text(name)
        os.utime(source / name / "file", ns=(0, 0))
    (source / "table").write_bytes(os.urandom(3 * MB + 5))
    (source / "table").chmod(0o4750)
    os.link(source / "table", source / "a" / "same")
    (source / "link").symlink_to("/nowhere")
    os.mkfifo(source / "pipe")
    with (source / "sparse").open("wb") as file:
        file.seek(1 << 30)
        file.write(b"end")
    (source / "log").write_bytes(os.urandom(3 * MB))
    return source


def overwrite(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(MB + 7)
        file.write(b"changed")


def swap_directories(source: Path) -> None:
    for old, new in (("a", "c"), ("b", "a"), ("c", "b")):
        (source / old).rename(source / new)


CHANGES = {
    "nothing": lambda _: None,
    "a block": lambda source: overwrite(source / "log"),
    "a file with two names": lambda source: overwrite(source / "table"),
    "a shorter file": lambda source: os.truncate(source / "log", 9),
    "a directory becomes a link": lambda source: (shutil.rmtree(source / "a"), (source / "a").symlink_to("b")),
    "a file becomes a directory": lambda source: ((source / "log").unlink(), (source / "log").mkdir()),
    "directories change places": swap_directories,
}


@pytest.mark.long
@pytest.mark.parametrize("change", CHANGES)
def test_a_second_pass_and_a_later_copy_get_every_change(source: Path, tmp_path: Path, change: str) -> None:
    passes, first = (Mirror(source, folder(tmp_path / name), None, lambda _: None) for name in ("passes", "first"))
    for mirror in (passes, first):
        settle(mirror)
        mirror.run_pass()
    original = digest(source)
    wait_for_next_tick(tmp_path / "clock")
    CHANGES[change](source)

    passes.run_pass()
    Mirror(source, folder(tmp_path / "later"), Base(tmp_path / "first", first.versions), lambda _: None).run_pass()
    assert [digest(tmp_path / name) for name in ("passes", "later", "first")] == [digest(source)] * 2 + [original]
    assert (tmp_path / "later/sparse").samefile(tmp_path / "first/sparse")
    assert (tmp_path / "passes/sparse").stat().st_blocks < 1000


def test_a_write_through_a_mapping_is_copied_although_it_keeps_the_ctime(source: Path, tmp_path: Path) -> None:
    copy = LocalCopy(source, folder(tmp_path / "copy"), earlier_copy=None, cancelled=threading.Event())
    with (source / "log").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
        pages[:3] = b"one"
        copy.note_quiet_moment()
        copy.copy_changes()
        pages[:3] = b"two"
        copy.copy_changes()
    assert (tmp_path / "copy/log").read_bytes()[:3] == b"two"


def test_a_volume_is_unchanged_only_while_its_files_and_directories_are(source: Path, tmp_path: Path) -> None:
    copy = LocalCopy(source, folder(tmp_path / "copy/_data"), earlier_copy=None, cancelled=threading.Event())
    copy.copy_changes()
    copy.record_versions(is_unmounted=True)
    (source / "pid").touch()
    assert not is_unchanged(source, tmp_path / "copy")
    (source / "pid").unlink()
    assert is_unchanged(source, tmp_path / "copy") == local_copy.can_track_changes(source)
    (source / "a").chmod(0o700)
    assert not is_unchanged(source, tmp_path / "copy")


def test_a_copy_is_refused_beyond_its_limit_or_the_disks_reserve(
    source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = LocalCopy(source, folder(tmp_path / "copy"), earlier_copy=None, cancelled=threading.Event())
    with pytest.raises(ResourceExhausted, match=r"limit of 1MiB.*com\.pyswarm\.restore-points=SIZE"):
        copy.admit(MB, promised_bytes=0)
    monkeypatch.setattr(local_copy, "reserve_bytes", lambda total_bytes: total_bytes)
    with pytest.raises(ResourceExhausted, match="too little disk space"):
        copy.admit(100 * MB, promised_bytes=0)
