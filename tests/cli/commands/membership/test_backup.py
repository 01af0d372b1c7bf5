"""Key handling of `pyswarm backup` and `restore`, and what `restore` downloads from a target."""

import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
from lib.fakes.live_manager import live_manager
from lib.specs.builders import a_node

from pyswarm.cli.library.cluster_backup import load_or_create_key
from pyswarm.cli.library.membership import restore
from pyswarm.cli.notices import Collector, listening
from pyswarm.common.backup.backup_file import BackupReader, BackupWriter, parse_key
from pyswarm.common.backup.cluster_repository import BackupSource
from pyswarm.common.backup.missing_images import SavedImages
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.proto.errors import InvalidArgument, Unavailable


def test_a_key_file_is_created_once_and_decrypts_every_backup(pyswarm: Any, tmp_path: Path) -> None:
    key_file = tmp_path / "key"
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        for name in ("one", "two"):
            assert pyswarm.ok("backup", "--key-file", str(key_file), str(tmp_path / name)).startswith("Wrote ")
    assert key_file.stat().st_mode & 0o777 == 0o600
    for name in ("one", "two"):
        BackupReader(tmp_path / name, parse_key(key_file.read_text())).__exit__()
    assert sorted(path.name for path in tmp_path.iterdir() if path.is_file()) == ["key", "one", "two"]


def test_the_key_is_printed_before_an_older_backup_is_replaced(
    pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: BackupWriter) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(BackupWriter, "finish", full)
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        result = pyswarm.run("backup", str(tmp_path / "one"))
    assert result.status == 1
    assert "PYSWARM-BACKUP-1-" in result.out


def test_a_file_that_holds_no_key_is_refused(pyswarm: Any, tmp_path: Path) -> None:
    """For example the backup itself: the two files are easily swapped."""
    (tmp_path / "backup").write_bytes(b"PYSWARMB\x00\xff\xfe")
    words = ("--key-file", str(tmp_path / "backup"), str(tmp_path / "backup"))
    assert "invalid backup key" in pyswarm.fails("restore", *words)
    assert "invalid backup key" in pyswarm.fails("backup", *words[:2], str(tmp_path / "other"))


def test_a_backup_replaces_neither_its_key_file_nor_a_device(pyswarm: Any, tmp_path: Path) -> None:
    key_file, pipe, link = tmp_path / "key", tmp_path / "pipe", tmp_path / "link"
    link.symlink_to("key")
    os.mkfifo(pipe)
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        pyswarm.ok("backup", "--key-file", str(key_file), str(tmp_path / "one"))
        key = key_file.read_text()
        assert "is the key file" in pyswarm.fails("backup", "--key-file", str(key_file), str(key_file))
        assert "is the key file" in pyswarm.fails("backup", "--key-file", str(link), str(key_file))
        for place in (str(pipe), "-", str(tmp_path)):
            result = pyswarm.fails("backup", "--key-file", str(key_file), place)
            assert f"{place} is not a regular file" in result
    assert key_file.read_text() == key
    assert pipe.is_fifo()


def test_a_backup_is_written_through_a_link(pyswarm: Any, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to("one")
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        pyswarm.ok("backup", "--key-file", str(tmp_path / "key"), str(link))
    assert link.is_symlink()
    assert (tmp_path / "one").is_file()


def test_a_full_disk_leaves_no_empty_key_file(pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", full)
    assert "No space left" in pyswarm.fails("backup", "--key-file", str(tmp_path / "key"), str(tmp_path / "one"))
    assert list(tmp_path.iterdir()) == []


def test_a_retyped_key_gives_the_same_passwords_and_a_bad_key_file_is_named(tmp_path: Path):
    path = tmp_path / "backup.key"
    key = load_or_create_key(path)
    path.write_text(f"{key.upper()}\r\n", encoding="utf-16")
    assert load_or_create_key(path) == key
    for content, cause in (("", "is empty"), (key[:-4], "must be one line"), ("x" * 70_000, "is larger than")):
        path.write_text(content)
        with pytest.raises(InvalidArgument, match=f"backup.key {cause}"):
            load_or_create_key(path)


@pytest.mark.parametrize(
    ("saved", "unreadable", "warning", "has_whole_file"),
    [
        ("a b c", "", "", None),
        ("a b", "", "The newest whole backup is b, made", True),
        ("a", "", "The newest whole backup is a, made", True),
        ("d", "", "No earlier backup is whole", False),
        ("b", "b", "failed to read backup b", False),
        ("", "images", "failed to check the backup's images", None),
    ],
)
async def test_a_restore_names_the_newest_whole_backup_and_goes_on_without_it(
    saved: str, unreadable: str, warning: str, has_whole_file: bool | None, tmp_path: Path, monkeypatch
) -> None:
    """Each backup needs the image of its name, and `c` is restored."""
    backups = {id: ResticSnapshot(id, f"2026-01-0{day}T12:00Z", (f"needs={id}",)) for day, id in enumerate("abcd", 1)}

    async def download(_: Path, id: str) -> tuple[ResticSnapshot, BackupSource]:
        if id == unreadable:
            raise Unavailable("damaged")
        return backups[id], BackupSource("c1", "nas")

    repository = AsyncMock(download=download)
    repository.backups.return_value = list(backups.values())
    repository.images.blobs.return_value = {id: ResticSnapshot(id, "") for id in saved.split()}
    repository.images.blobs.side_effect = Unavailable("damaged") if unreadable == "images" else None
    monkeypatch.setattr(restore, "ClusterRepository", lambda *_, **__: repository)

    collector = Collector()
    with listening(collector):
        options = await restore.download_backup("/target", tmp_path / "state", key="", credentials=b"", snapshot_id="c")

    assert any(warning in problem.message for problem in collector.warnings) if warning else not collector.warnings
    assert options["target_name"] == "nas"
    assert ("saved_images_file" in options) == (has_whole_file is not None)
    if has_whole_file is not None:
        sent = msgspec.json.decode(Path(options["saved_images_file"]).read_bytes(), type=SavedImages)
        assert (sent.digests, bool(sent.whole_backup_file)) == (set(saved.split()), has_whole_file)
