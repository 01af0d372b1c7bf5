"""`data-root` takes effect on a node without data, and never hides or loses the data of another."""

import shutil
from pathlib import Path

import pytest

from pyswarm.common.node import settings_file
from pyswarm.common.node.data_root import prepare_data_root
from pyswarm.common.node.resource_probes import sample_disks
from pyswarm.common.node.settings_file import check_settings, effective_settings, load_startup_settings
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.paths import NodePaths


@pytest.fixture
def paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodePaths:
    monkeypatch.setattr(settings_file, "configure", lambda **_: None)
    paths = NodePaths(tmp_path / "node")
    paths.config_file.parent.mkdir(parents=True)
    return paths


def start(paths: NodePaths, data_root: Path | str = "") -> None:
    """Do what a starting runtime does with its directory."""
    paths.config_file.write_text(f'data-root = "{data_root}"')
    prepare_data_root(paths, load_startup_settings(paths, component="runtime").data_root)
    for name in ("containers", "volumes", "layers"):
        (paths.runtime / name).mkdir(parents=True, exist_ok=True)
    # A new inode: this process may still hold the old one's lock, which a daemon releases by exiting.
    (paths.runtime / "lock").unlink(missing_ok=True)
    (paths.runtime / "lock").touch()


def error_of(paths: NodePaths) -> str:
    with pytest.raises(InvalidArgument) as raised:
        check_settings(paths)
    return raised.value.message


@pytest.mark.parametrize("has_run", [False, True])
def test_a_node_without_data_changes_its_data_root_and_back(paths: NodePaths, tmp_path: Path, has_run: bool) -> None:
    if has_run:
        start(paths)
    for disk in (tmp_path / "a/pyswarm", tmp_path / "b"):
        start(paths, disk)
        assert (paths.data_root, paths.volumes.resolve()) == (disk, disk / "volumes")
        assert disk.stat().st_mode & 0o777 == 0o700
    start(paths)
    assert paths.data_root == paths.runtime
    assert effective_settings(paths).warnings == ()


@pytest.mark.parametrize(("old", "new"), [("", "b"), ("a", "b"), ("a", "")])
def test_data_stays_in_use_until_it_is_moved(paths: NodePaths, tmp_path: Path, old: str, new: str) -> None:
    start(paths, old and tmp_path / old)
    source, target = paths.data_root, tmp_path / new if new else paths.runtime
    (paths.volumes / "db").mkdir()

    start(paths, new and target)
    assert (paths.data_root, (paths.volumes / "db").is_dir()) == (source, True)
    assert f"mv -T {source} {target}" in error_of(paths)
    assert "would hide" in effective_settings(paths).warnings[0]

    if not new:
        target.unlink()
    source.rename(target)
    start(paths, new and target)
    assert (paths.data_root, (paths.volumes / "db").is_dir()) == (target, True)
    assert effective_settings(paths).warnings == ()


def test_data_stored_after_the_setting_was_saved_is_not_hidden(paths: NodePaths, tmp_path: Path) -> None:
    start(paths)
    paths.config_file.write_text(f'data-root = "{tmp_path}/a"')
    load_startup_settings(paths, component="worker")
    (paths.volumes / "db").mkdir()
    start(paths, tmp_path / "a")
    assert (paths.runtime / "volumes/db").is_dir()


def test_a_copy_is_not_used_while_the_original_exists(paths: NodePaths, tmp_path: Path) -> None:
    start(paths)
    (paths.volumes / "db").mkdir()
    shutil.copytree(paths.runtime, tmp_path / "copy")
    start(paths, tmp_path / "copy")
    assert f"is a full copy, delete {paths.runtime}" in error_of(paths)


def test_dockers_data_root_is_left_alone(paths: NodePaths, tmp_path: Path) -> None:
    (tmp_path / "docker/containers").mkdir(parents=True)
    start(paths, tmp_path / "docker")
    assert "contains files that are not pyswarm's" in error_of(paths)
    assert [each.name for each in (tmp_path / "docker").iterdir()] == ["containers"]


def test_a_file_or_a_directory_of_the_node_is_refused(paths: NodePaths, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for wrong, message in ((tmp_path / "file", "Not a directory"), (paths.worker / "data", "which pyswarm manages")):
        start(paths, wrong)
        assert message in error_of(paths)


def test_the_runtime_does_not_start_while_its_disk_is_not_mounted(paths: NodePaths, tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    start(paths, disk)
    disk.rename(tmp_path / "unmounted")
    disk.mkdir()
    for setting in (disk, "", tmp_path / "other"):
        with pytest.raises(FailedPrecondition, match=f"the data root {disk} is missing"):
            start(paths, setting)
    assert list(disk.iterdir()) == []
    paths.runtime.unlink()
    start(paths, disk)
    assert paths.data_root == disk


def test_an_administrators_link_is_left_alone(paths: NodePaths, tmp_path: Path) -> None:
    (tmp_path / "own/volumes/db").mkdir(parents=True)
    paths.state.mkdir(parents=True)
    paths.runtime.symlink_to(tmp_path / "own")
    for setting in ("", tmp_path / "own"):
        start(paths, setting)
        assert (paths.volumes / "db").is_dir()
        assert effective_settings(paths).warnings == ()


def test_disk_conditions_name_the_data_root(paths: NodePaths, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    start(paths, tmp_path / "disk")
    real_stat = Path.stat
    monkeypatch.setattr(Path, "stat", lambda path, **_: real_stat(Path("/proc") if path.name == "disk" else path))
    assert str(tmp_path / "disk") in [sample.path for sample in sample_disks(paths, try_writing=False)]
