"""`build --output DIRECTORY` unpacks the same on every Python, and never a part of a damaged archive."""

import io
from pathlib import Path

import pytest
from lib.images.oci_images import entry, layer_tar, symlink

from pyswarm.cli.library.images.build_output import unpack_output
from pyswarm.proto.errors import InvalidArgument

ARCHIVE = layer_tar(entry("a", mode=0o777), symlink("link", "/etc/passwd"))


def test_modes_and_absolute_links_are_kept(tmp_path: Path) -> None:
    """The filter that Python 3.14 applies by default would change the one and refuse the other."""
    unpack_output(io.BytesIO(ARCHIVE), tmp_path)
    assert (tmp_path / "a").stat().st_mode & 0o777 == 0o777
    assert (tmp_path / "link").readlink() == Path("/etc/passwd")


@pytest.mark.parametrize("size", [512, 600])
def test_an_archive_that_is_cut_writes_nothing(tmp_path: Path, size: int) -> None:
    with pytest.raises(InvalidArgument, match="output is damaged"):
        unpack_output(io.BytesIO(ARCHIVE[:size]), tmp_path / "out")
    assert not (tmp_path / "out").exists()
