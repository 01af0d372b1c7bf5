"""The store of kept files."""

import os
from pathlib import Path

import pytest

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.volume.kept.records import KeptOrigin, KeptReason
from pyswarm.agent_runtime.volume.kept.store import KeptFiles


def origin(reason: KeptReason = KeptReason.CONFLICT, task_id: str = "t1") -> KeptOrigin:
    return KeptOrigin(stack="shop", service="shop_web", task_id=task_id, target="/config", reason=reason)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "folder"
    (folder / "a/b").mkdir(parents=True)
    (folder / "a/b/db").write_text("rows")
    (folder / "a/other").write_text("other")
    (folder / "settings").write_text("x")
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/secret").write_text("secret")
    (folder / "link").symlink_to(tmp_path / "outside")
    return folder


@pytest.fixture
def store(tmp_path: Path) -> KeptFiles:
    return KeptFiles(tmp_path / "kept", lambda: 1000.0)


def save(store: KeptFiles, folder: Path, *paths: str, of: KeptOrigin | None = None) -> str:
    with directory_descriptor(folder) as root:
        return store.save(of or origin(), root, paths)


def test_files_links_and_directories_are_copied_with_their_modes(store: KeptFiles, folder: Path) -> None:
    (folder / "a").chmod(0o750)
    (folder / "settings").chmod(0o640)
    kept_id = save(store, folder, "settings", "a/b", "a/b/db", "link")
    (folder / "a/b/db").write_text("changed in place")
    files, (kept,) = store.files_of(kept_id), store.all()
    assert (kept.id, kept.origin, kept.paths, kept.count) == (kept_id, origin(), ("a/b/db", "link", "settings"), 3)
    assert (files / "a/b/db").read_text() == "rows"
    assert (files / "link").is_symlink()
    assert [(files / name).stat().st_mode & 0o777 for name in ("a", "settings")] == [0o750, 0o640]


@pytest.mark.parametrize("path", ["link/secret", "../outside/secret", "/etc/passwd", "missing", "."])
def test_a_path_that_is_not_beneath_the_root_keeps_nothing(store: KeptFiles, folder: Path, path: str) -> None:
    with pytest.raises(OSError, match="Errno"):
        save(store, folder, "a", path)
    assert os.listdir(store.root) == []


def test_only_the_carried_over_private_copy_is_discarded(store: KeptFiles, folder: Path) -> None:
    save(store, folder, "a", of=origin(KeptReason.DISCARDED))
    others = {save(store, folder, "a"), save(store, folder, "a", of=origin(KeptReason.DISCARDED, "t2"))}
    store.discard_of("t1", "/config/")
    assert set(os.listdir(store.root)) == others
