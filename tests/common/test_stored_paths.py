"""A path that cannot be examined is an error, and never taken for one that is absent."""

import errno
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from pyswarm.common.stored_paths import is_directory, is_regular_file, list_matching, path_exists

PROBES = (path_exists, is_directory, is_regular_file, partial(list_matching, pattern="*"))


def test_files_and_directories_are_told_apart(tmp_path: Path) -> None:
    for name in ("a.wal", ".b.wal", "c.WAL"):
        (tmp_path / name).touch()
    assert [probe(tmp_path / "a.wal") for probe in PROBES] == [True, False, True, []]
    assert [bool(probe(tmp_path)) for probe in PROBES] == [True, True, False, True]
    assert sorted(list_matching(tmp_path, "*.wal")) == [tmp_path / ".b.wal", tmp_path / "a.wal"]


@pytest.mark.parametrize("probe", PROBES)
def test_only_an_absent_path_is_reported_as_absent(tmp_path: Path, probe: Callable[[Path], object]) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    assert not any(probe(tmp_path / name) for name in ("missing", "file/below", "loop"))
    # Unlike EIO, this error needs no broken disk.
    with pytest.raises(OSError) as raised:
        probe(tmp_path / ("x" * 300))
    assert raised.value.errno == errno.ENAMETOOLONG
