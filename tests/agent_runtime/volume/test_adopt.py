"""An anonymous volume's directory becomes a named volume."""

import errno
import time
from pathlib import Path

import pytest

from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.volume.volumes import AdoptedUse, Volumes
from pyswarm.proto.errors import FailedPrecondition


@pytest.fixture
def volumes(tmp_path: Path) -> Volumes:
    return Volumes(tmp_path / "volumes", time.time)


def anonymous(container: Path, rows: str) -> Path:
    (container / "data").mkdir(parents=True)
    (container / "data/rows").write_text(rows)
    return container / "data"


def adopt(volumes: Volumes, directory: Path, use: AdoptedUse = AdoptedUse.SOLE, name: str = "db") -> None:
    volumes.adopt(directory, name, {}, spare_name="spare", use=use)


def test_the_files_outlive_their_container_also_after_repeated_or_interrupted_calls(volumes: Volumes, tmp_path: Path):
    directory = anonymous(tmp_path / "c", "1")
    adopt(volumes, directory)
    directory.unlink()  # as after a crash before the link
    for _ in range(2):
        adopt(volumes, directory)
        assert (directory / "rows").read_text() == "1"
    remove_tree(str(directory.parent))
    assert (volumes.directory("db") / "rows").read_text() == "1"


@pytest.mark.parametrize(("use", "rows"), [(AdoptedUse.SOLE, "21"), (AdoptedUse.BOTH, "12"), (AdoptedUse.ENDED, "12")])
def test_of_two_copies_the_one_in_use_gets_the_name(volumes: Volumes, tmp_path: Path, use: AdoptedUse, rows: str):
    first, second = anonymous(tmp_path / "a", "1"), anonymous(tmp_path / "b", "2")
    adopt(volumes, first)
    for _ in range(2):
        adopt(volumes, second, use)
    assert [(volumes.directory(name) / "rows").read_text() for name in ("db", "spare")] == list(rows)
    assert (second / "rows").read_text() == "2"


def test_a_volume_gets_only_one_name(volumes: Volumes, tmp_path: Path):
    adopt(volumes, directory := anonymous(tmp_path / "a", "1"))
    with pytest.raises(FailedPrecondition, match="already in volume db"):
        adopt(volumes, directory, name="other")


def test_files_on_another_disk_are_copied_once_their_container_has_ended(
    volumes: Volumes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    directory, rename = anonymous(tmp_path / "a", "1"), Path.rename

    def rename_within_disk(source: Path, target: Path) -> Path:
        if source == directory:
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", rename_within_disk)
    with pytest.raises(OSError, match="cross-device"):
        adopt(volumes, directory)
    assert not volumes.exists("db")

    adopt(volumes, directory, AdoptedUse.ENDED)
    assert (volumes.directory("db") / "rows").read_text() == "1"
