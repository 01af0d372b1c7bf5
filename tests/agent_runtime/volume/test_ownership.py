"""`fs_group` and `create_subpath` change what is in a volume, and nothing outside it."""

import errno
import os
from pathlib import Path

import pytest
from lib.util.private_mounts import private_mounts

from pyswarm.agent_runtime.container.mounts.volume_setup import create_beneath
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.agent_runtime.volume import ownership
from pyswarm.agent_runtime.volume.ownership import apply_group

pytestmark = pytest.mark.kernel


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume/a/b").mkdir(parents=True)
    for name, mode in (("", 0o755), ("a", 0o700), ("a/b", 0o1755), ("a/b/file", 0o400), ("program", 0o4755)):
        (tmp_path / "volume" / name).touch()
        (tmp_path / "volume" / name).chmod(mode)
    return tmp_path / "volume"


def access(path: Path) -> str:
    status = path.lstat()
    return f"{status.st_uid}:{status.st_gid} {status.st_mode & 0o7777:o}"


def test_everything_becomes_group_owned_and_group_writable(volume: Path) -> None:
    os.mkfifo(volume / "fifo", 0o600)
    apply_group(str(volume), 7)
    assert [access(volume / name) for name in ("", "a", "a/b", "a/b/file", "program", "fifo")] == [
        "0:7 2775", "0:7 2770", "0:7 3775", "0:7 660", "0:7 775", "0:7 660",
    ]  # fmt: skip


def test_a_volume_whose_root_is_right_is_not_walked(volume: Path) -> None:
    apply_group(str(volume), 7)
    (volume / "a").chmod(0o700)
    apply_group(str(volume), 7)
    assert access(volume / "a") == "0:7 700"


def test_links_and_mounts_are_left_alone(volume: Path, tmp_path: Path) -> None:
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").touch()
    (volume / "to-directory").symlink_to(tmp_path / "outside")
    (volume / "to-file").symlink_to("../outside/file")
    (volume / "mounted").mkdir()
    with private_mounts():
        syscalls.mount("tmpfs", volume / "mounted", "tmpfs", 0)
        apply_group(str(volume), 7)
        untouched = (tmp_path / "outside", tmp_path / "outside/file", volume / "mounted")
        assert [path.stat().st_gid for path in untouched] == [0, 0, 0]


@pytest.mark.parametrize("next_group", [7, 8], ids=["the former group", "the new group"])
def test_an_interrupted_walk_is_repeated(volume: Path, monkeypatch: pytest.MonkeyPatch, next_group: int) -> None:
    apply_group(str(volume), 7)
    change_entries = ownership._change_entries

    def fail_below_the_root(root: int, path: str, group: int) -> list[str]:
        if path != ".":
            raise OSError(errno.EIO, "interrupted")
        return change_entries(root, path, group)

    with monkeypatch.context() as patch:
        patch.setattr(ownership, "_change_entries", fail_below_the_root)
        with pytest.raises(OSError, match="interrupted"):
            apply_group(str(volume), 8)
    apply_group(str(volume), next_group)
    assert {path.stat().st_gid for path in (volume, *volume.rglob("*"))} == {next_group}


def test_a_new_subpath_takes_after_the_root(volume: Path) -> None:
    os.chown(volume, 5, 7)
    volume.chmod(0o2770)
    (volume / "link").symlink_to("a")
    create_beneath(str(volume), "link/new/deeper")
    create_beneath(str(volume), "program")
    assert [access(volume / name) for name in ("a", "a/new", "a/new/deeper", "program")] == [
        "0:0 700", "5:7 2770", "5:7 2770", "0:0 4755",
    ]  # fmt: skip


@pytest.mark.parametrize("path", ["../new", "up/new", "absolute/new", "dangling", "x/../../new"])
def test_a_subpath_is_not_created_outside_the_volume(volume: Path, tmp_path: Path, path: str) -> None:
    for name, target in (("up", ".."), ("absolute", tmp_path), ("dangling", "../new")):
        (volume / name).symlink_to(target)
    with pytest.raises(OSError) as raised:
        create_beneath(str(volume), path)
    assert (raised.value.errno, os.listdir(tmp_path)) == (errno.EXDEV, ["volume"])
