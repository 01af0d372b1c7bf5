"""The shared layer with Docker's marker and the mount points in /etc, which some images cannot get from it."""

import os
import stat
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.mounts.init_layers import InitLayers

FILES = ["hostname", "hosts", "resolv.conf"]


def image(folder: Path, count: int) -> list[Path]:
    """Return the /etc of each of an image's layers, lowest first."""
    directories = [folder / f"layer{number}/etc" for number in range(count)]
    for directory in directories:
        directory.mkdir(parents=True)
    return directories


def init_etc(folder: Path, directories: list[Path]) -> Path | None:
    layer = InitLayers(folder / "init").layer_for(tuple(str(each.parent) for each in directories))
    assert Path(layer, ".dockerenv").stat().st_mode == stat.S_IFREG | 0o755
    return Path(layer, "etc") if Path(layer, "etc").exists() else None


@pytest.mark.kernel
def test_etc_has_the_owner_and_mode_of_the_uppermost_layer_that_has_it(tmp_path: Path) -> None:
    _, middle, top = directories = image(tmp_path, 3)
    top.rmdir()
    os.chown(middle, 5, 6)
    middle.chmod(0o2751)
    etc = init_etc(tmp_path, directories)
    assert etc is not None
    assert (etc.stat().st_mode, etc.stat().st_uid, etc.stat().st_gid) == (stat.S_IFDIR | 0o2751, 5, 6)
    assert [((etc / name).stat().st_mode, (etc / name).read_text()) for name in FILES] == [(0o100644, "")] * 3
    assert (etc / "mtab").readlink() == Path("/proc/mounts")


def test_images_with_the_same_etc_share_a_layer(tmp_path: Path) -> None:
    one, same, other = (image(tmp_path / name, 1) for name in ("one", "same", "other"))
    other[0].chmod(0o700)
    assert init_etc(tmp_path, one) == init_etc(tmp_path, same) != init_etc(tmp_path, other)


@pytest.mark.kernel
def test_the_images_own_mtab_stays_visible_unless_a_later_layer_deleted_it(tmp_path: Path) -> None:
    lower, upper = directories = image(tmp_path, 2)
    (lower / "mtab").symlink_to("/nowhere")
    assert sorted(os.listdir(init_etc(tmp_path, directories))) == FILES
    os.mknod(upper / "mtab", stat.S_IFCHR, 0)
    assert "mtab" in os.listdir(init_etc(tmp_path, directories))


@pytest.mark.parametrize("kind", ["missing", "link", "file", "attributes"])
def test_an_image_whose_etc_is_no_plain_directory_gets_only_dockers_marker(tmp_path: Path, kind: str) -> None:
    lower, upper = directories = image(tmp_path, 2)
    if kind == "attributes":
        os.setxattr(upper, "user.mark", b"1")
    else:
        upper.rmdir()
        {"missing": lower.rmdir, "link": lambda: upper.symlink_to(lower), "file": upper.touch}[kind]()
    assert init_etc(tmp_path, directories) is None


def test_the_next_daemon_completes_a_layer_that_a_crash_left_unfinished(tmp_path: Path) -> None:
    directories = image(tmp_path, 1)
    etc = init_etc(tmp_path, directories)
    assert etc is not None
    (etc / "hosts").unlink()
    etc.chmod(0o700)
    assert init_etc(tmp_path, directories) == etc
    assert ((etc / "hosts").read_text(), etc.stat().st_mode) == ("", directories[0].stat().st_mode)
