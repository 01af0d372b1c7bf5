"""The tar reader agrees with `tarfile` on intact archives, and refuses those that `tarfile` would cut short."""

import io
import subprocess
import tarfile
from pathlib import Path

import pytest
from lib.images.oci_images import entry, folder, hard_link, layer_tar, symlink

from pyswarm.common.tar_stream import HEADER_BYTES_MAX, TarReader

BLOCK = 512
THREE_FILES = layer_tar(entry("a"), entry("b"), entry("c"))


def read(archive: bytes, *, requires_end_marker: bool = False) -> list[tuple[tarfile.TarInfo, bytes]]:
    reader = TarReader(io.BytesIO(archive), requires_end_marker=requires_end_marker)
    return [(each, b"".join(reader.content(each)) if each.isreg() else b"") for each in reader]


def assert_read_like_tarfile(archive: bytes) -> None:
    def fields(each: tarfile.TarInfo) -> tuple[object, ...]:
        return (each.name, each.linkname, each.type, each.mode, each.uid, each.size, each.mtime, each.pax_headers)

    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        expected = [(fields(each), tar.extractfile(each).read() if each.isreg() else b"") for each in tar]
    assert [(fields(each), content) for each, content in read(archive, requires_end_marker=True)] == expected


def extended_header(kind: bytes, data: bytes) -> bytes:
    header = tarfile.TarInfo("extended")
    header.type, header.size = kind, len(data)
    return header.tobuf(tarfile.GNU_FORMAT) + data + bytes(-len(data) % BLOCK)


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
@pytest.mark.parametrize("global_attributes", [{}, {"comment": "for all"}])
def test_entries_are_read_as_tarfile_reads_them(form: int, global_attributes: dict[str, str]) -> None:
    members = [
        folder("d/"),
        entry("d/" + "long" * 40, b"x" * 700, owner=(1 << 30, 0), mtime=1.5),
        symlink("l" * 200, "t" * 200),
        entry("ü\udcff", b"y" * BLOCK, headers={"SCHILY.xattr.user.a": "b"}),
        hard_link("h", "d"),
        entry("plain", b"z"),
    ]
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=form, pax_headers=global_attributes) as tar:
        for member, content in members:
            tar.addfile(member, io.BytesIO(content))
    assert_read_like_tarfile(archive.getvalue())


@pytest.mark.parametrize("option", ["--format=gnu", *(f"--sparse-version={each}" for each in ("0.0", "0.1", "1.0"))])
def test_sparse_files_are_read_in_each_of_gnu_tars_formats(tmp_path: Path, option: str) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        for number in range(1, 8):  # more extents than the old format's header holds
            file.seek(number * 16384)
            file.write(b"data")
        file.truncate(200_000)
    (tmp_path / "after").write_text("after")
    form = [option] if "format" in option else ["--format=pax", option]
    archive = subprocess.check_output(["tar", "-C", tmp_path, "--sparse", *form, "-c", "sparse", "after"])
    assert read(archive)[0][0].issparse()
    assert_read_like_tarfile(archive)


def test_a_size_attribute_overrides_the_header() -> None:
    header = entry("a", headers={"size": "600"})[0].tobuf(tarfile.PAX_FORMAT)
    assert_read_like_tarfile(header + b"x" * 600 + bytes(424) + THREE_FILES)


@pytest.mark.parametrize(
    "rest",
    [
        pytest.param(b"B" + THREE_FILES[BLOCK + 1 :], id="wrong checksum"),
        pytest.param(THREE_FILES[BLOCK : BLOCK + 100], id="cut"),
        pytest.param(bytes(BLOCK) + THREE_FILES[2 * BLOCK :], id="wiped"),
        pytest.param(extended_header(tarfile.XHDTYPE, b"99 path=b\n") + THREE_FILES, id="invalid attribute"),
        pytest.param(extended_header(tarfile.XHDTYPE, b"11 size=-9\n") + THREE_FILES, id="negative size"),
        pytest.param(extended_header(tarfile.GNUTYPE_LONGNAME, b"b"), id="cut after a long name"),
        pytest.param(extended_header(tarfile.GNUTYPE_LONGNAME, b"b") + bytes(1024), id="end after a long name"),
        pytest.param(b"E" + extended_header(tarfile.GNUTYPE_LONGNAME, b"b")[1:] + THREE_FILES, id="damaged long name"),
        pytest.param(extended_header(tarfile.GNUTYPE_LONGNAME, b"b") * 1000 + THREE_FILES, id="endless long names"),
    ],
)
def test_a_bad_second_header_is_refused(rest: bytes) -> None:
    with pytest.raises(tarfile.ReadError, match="header at byte 512 is invalid"):
        read(THREE_FILES[:BLOCK] + rest)


@pytest.mark.parametrize("kind", [tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK])
def test_an_extended_header_is_limited_also_after_another_one(kind: bytes) -> None:
    before = THREE_FILES[:BLOCK] + extended_header(tarfile.GNUTYPE_LONGNAME, b"b")
    assert len(read(before + extended_header(kind, bytes(HEADER_BYTES_MAX)) + THREE_FILES)) == 4
    with pytest.raises(tarfile.ReadError, match="limit"):
        read(before + extended_header(kind, bytes(HEADER_BYTES_MAX + 1)) + THREE_FILES)


def test_global_attributes_are_limited_in_total() -> None:
    with pytest.raises(tarfile.ReadError, match="global attributes exceed"):
        read((extended_header(tarfile.XGLTYPE, bytes(HEADER_BYTES_MAX // 2)) + THREE_FILES[:BLOCK]) * 3)


def test_a_sparse_map_is_limited() -> None:
    sparse_map = b"999999\n" + (b"0" * 99 + b"\n") * 11_000
    with pytest.raises(tarfile.ReadError, match="sparse map exceeds"):
        read(layer_tar(entry("a", sparse_map, headers={"GNU.sparse.major": "1", "GNU.sparse.minor": "0"})))


def test_a_missing_end_marker_is_refused_on_request() -> None:
    assert len(read(THREE_FILES[: 2 * BLOCK])) == 2
    with pytest.raises(tarfile.ReadError, match="unexpected end"):
        read(THREE_FILES[: 2 * BLOCK], requires_end_marker=True)


def test_regular_files_are_parsed_without_tarfile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(tarfile.TarInfo, "frombuf")
    monkeypatch.delattr(tarfile, "TarFile")
    assert [each.name for each, _ in read(THREE_FILES)] == ["a", "b", "c"]
