"""The fast paths for tar headers agree with tarfile: a layer's diff id depends on every byte of them."""

import io
import tarfile

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.agent_runtime.image.layers.pack_layer import _header
from pyswarm.agent_runtime.image.layers.tar_reader import entries, opened_tar

NAMES = st.one_of(st.text("a/ \x7f", min_size=1, max_size=3), st.sampled_from(["a" * 100, "a" * 101, "é", "\udcff"]))
IDS = st.sampled_from([0, 1000, 8**7 - 1, 8**7])
LARGE_NUMBERS = st.sampled_from([0, 1_700_000_000, 8**11 - 1, 8**11])


@pytest.mark.long
@settings(max_examples=examples(100), deadline=None, derandomize=True)
@given(name=NAMES, mode=st.integers(0, 0o7777), uid=IDS, gid=IDS, size=LARGE_NUMBERS, mtime=LARGE_NUMBERS)
@example(name="\x7f" * 100, mode=0o7777, uid=8**7 - 1, gid=8**7 - 1, size=8**11 - 1, mtime=8**11 - 1)
def test_a_regular_files_header_is_the_one_that_tarfile_writes(
    name: str, mode: int, uid: int, gid: int, size: int, mtime: int
) -> None:
    entry = tarfile.TarInfo(name)
    entry.mode, entry.uid, entry.gid, entry.size, entry.mtime = mode, uid, gid, size, mtime

    assert _header(entry) == entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def test_a_header_with_a_very_large_checksum_is_read() -> None:
    entry = tarfile.TarInfo("\udcff" * 155 + "/" + "\udcff" * 100)
    entry.linkname, entry.uname = "\udcff" * 100, "ignored by the fast path"
    header = entry.tobuf(tarfile.USTAR_FORMAT, "utf-8", "surrogateescape")
    assert sum(header) > 0xFFFF

    with opened_tar(io.BytesIO(header + bytes(1024))) as tar:
        assert [(each.name, each.uname) for each in entries(tar)] == [(entry.name, "")]
