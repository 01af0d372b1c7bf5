"""Replacing a borrowed volume with a copy of Docker's directory."""

import os
import stat
from pathlib import Path
from typing import NoReturn

import pytest

from pyswarm.agent_runtime.volume.origin import VolumeOrigin
from pyswarm.agent_runtime.volume.volumes import DIRECTORY, Volumes
from pyswarm.deploy.migrate.target import volume_copy
from pyswarm.deploy.migrate.target.volume_copy import replace_with_copy
from pyswarm.deploy.migrate.target.volumes import BORROWER_LABEL, COPIED_MARK, STAGING
from pyswarm.proto.errors import FailedPrecondition, NotFound


@pytest.fixture
def source(tmp_path: Path) -> Path:
    directory = tmp_path / "docker/data/_data"
    directory.mkdir(parents=True)
    (directory / "rows").write_text("acknowledged")
    return directory


@pytest.fixture
def volumes(tmp_path: Path, source: Path, monkeypatch: pytest.MonkeyPatch) -> Volumes:
    monkeypatch.setattr(volume_copy, "syncfs", os.fsync)  # syncfs would also wait for other programs' writes
    volumes = Volumes(tmp_path / "volumes", lambda: 0.0)
    options = {"type": "none", "o": "rbind", "device": str(source)}
    volumes.create("data", {BORROWER_LABEL: "shop"}, VolumeOrigin("", options))
    return volumes


def assert_still_borrowed(volumes: Volumes) -> None:
    assert volumes.origin_of("data").is_mounted
    volumes.check_unsealed("data")
    assert not (volumes.root / STAGING / "data").exists()


@pytest.mark.kernel
def test_the_copy_keeps_owners_modes_xattrs_links_and_holes(volumes: Volumes, source: Path) -> None:
    os.chown(source, 70, 71)
    source.chmod(0o2750)
    os.setxattr(source / "rows", "trusted.note", b"\0binary")
    (source / "same").hardlink_to(source / "rows")
    (source / "link").symlink_to("/nowhere")
    os.mkfifo(source / ".pipe")
    with (source / "sparse").open("wb") as file:
        file.truncate(2**30)

    replace_with_copy(volumes.root, "data")

    copy = volumes.directory("data")
    assert (copy.stat().st_uid, copy.stat().st_gid, stat.S_IMODE(copy.stat().st_mode)) == (70, 71, 0o2750)
    assert os.getxattr(copy / "rows", "trusted.note") == b"\0binary"
    assert (copy / "same").samefile(copy / "rows")
    assert not (copy / "rows").samefile(source / "rows")
    assert (copy / "link").readlink() == Path("/nowhere")
    assert (copy / ".pipe").is_fifo()
    assert ((copy / "sparse").stat().st_size, (copy / "sparse").stat().st_blocks) == (2**30, 0)
    assert source.with_name(COPIED_MARK).exists()


def test_the_running_runtime_uses_the_copy_at_once(volumes: Volumes) -> None:
    replace_with_copy(volumes.root, "data")

    assert volumes.origin_of("data") == DIRECTORY
    volumes.check_mountable("data", must_exist=True)
    assert [volume.name for volume in volumes.all()] == ["data"]


def test_a_second_run_keeps_what_was_written_to_the_copy(volumes: Volumes) -> None:
    replace_with_copy(volumes.root, "data")
    (volumes.directory("data") / "rows").write_text("newer")

    replace_with_copy(volumes.root, "data")

    assert (volumes.directory("data") / "rows").read_text() == "newer"


def test_the_partial_copy_of_a_killed_run_is_discarded(volumes: Volumes) -> None:
    (volumes.root / STAGING / "data/_data/deleted-since").mkdir(parents=True)

    replace_with_copy(volumes.root, "data")

    assert os.listdir(volumes.directory("data")) == ["rows"]


@pytest.mark.parametrize("step", ["write_volume", "syncfs", "atomic_write", "exchange"])
def test_a_failure_at_any_step_leaves_the_volume_borrowed(
    volumes: Volumes, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(*_arguments: object, **_options: object) -> NoReturn:
        with pytest.raises(FailedPrecondition, match="sealed"):
            volumes.check_mountable("data", must_exist=True)
        raise OSError("disk error")

    monkeypatch.setattr(volume_copy, step, fail)

    with pytest.raises(OSError, match="disk error"):
        replace_with_copy(volumes.root, "data")

    assert_still_borrowed(volumes)


def test_a_vanished_source_does_not_become_an_empty_volume(volumes: Volumes, source: Path) -> None:
    source.rename(source.with_name("elsewhere"))

    with pytest.raises(FailedPrecondition, match="failed to copy"):
        replace_with_copy(volumes.root, "data")

    assert_still_borrowed(volumes)
    assert not source.with_name(COPIED_MARK).exists()


def test_a_volume_that_is_mounted_is_not_copied(volumes: Volumes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_copy, "UNMOUNT_SECONDS", 0.0)
    monkeypatch.setattr(volume_copy, "mounts_below", lambda directory: [directory / "_data"])

    with pytest.raises(FailedPrecondition, match="in use"):
        replace_with_copy(volumes.root, "data")

    assert_still_borrowed(volumes)


def test_a_bind_volume_of_the_users_own_is_refused(volumes: Volumes, source: Path) -> None:
    volumes.create("own", {}, VolumeOrigin("", {"type": "none", "o": "bind", "device": str(source)}))

    with pytest.raises(NotFound, match="not borrowed"):
        replace_with_copy(volumes.root, "own")
