"""An archive from another node is unpacked faithfully, or not at all, and never outside the target."""

import io
import os
import random
import stat
import tarfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from tarfile import CHRTYPE, DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest

from pyswarm.cli.library.containers.unpack import entry_parts, unpack_untrusted
from pyswarm.proto.errors import InvalidArgument, SwarmWarning

TOP = ("conf", DIRTYPE)


def packed(*entries: tuple) -> bytes:
    """Each entry is a name, a type, and optionally a link's target. A file contains `new`."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, kind, *link in entries:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname, entry.mode, entry.mtime, entry.uid = kind, "".join(link), 0o6750, 1000, 33
            entry.size = 3 if kind == REGTYPE else 0
            archive.addfile(entry, io.BytesIO(b"new"))
    return buffer.getvalue()


async def unpack(data: bytes, folder: Path, source: str = "/etc/conf", *, keeps_owners: bool = False) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield data

    await unpack_untrusted(chunks(), source, folder, keeps_owners=keeps_owners)


def state_of(folder: Path) -> dict[Path, tuple]:
    """Anything done to a file, also a new hard link, changes its ctime."""
    return {path: (path.lstat().st_ctime_ns, path.lstat().st_nlink) for path in (folder, *folder.rglob("*"))}


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "target").mkdir()
    return tmp_path / "target"


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").write_text("old")
    return tmp_path / "outside"


@pytest.mark.parametrize("keeps_owners", [False, pytest.param(True, marks=pytest.mark.kernel)])
async def test_files_links_modes_and_times_arrive(target: Path, keeps_owners: bool):
    links = ("conf/hard", LNKTYPE, "conf/a"), ("conf/soft", SYMTYPE, "/usr/lib/modules")
    archive = packed(TOP, ("conf/a", REGTYPE), *links, ("conf/null", CHRTYPE))
    with pytest.warns(SwarmWarning, match="^skipped the special file conf/null$"):
        await unpack(archive, target, keeps_owners=keeps_owners)
    conf = target / "conf"
    assert sorted(os.listdir(conf)) == ["a", "hard", "soft"]
    assert (conf / "a").read_text() == "new"
    assert (conf / "hard").samefile(conf / "a")
    assert os.readlink(conf / "soft") == "/usr/lib/modules"
    for status in (conf.stat(), (conf / "a").stat()):
        assert (stat.S_IMODE(status.st_mode), status.st_mtime) == (0o750, 1000)
        assert status.st_uid == (33 if keeps_owners else os.getuid())


@pytest.mark.parametrize(
    "entries",
    [
        [("../outside/file", REGTYPE)],
        [("OUTSIDE/file", REGTYPE)],
        [(".profile", REGTYPE)],
        [(".", SYMTYPE, "OUTSIDE")],
        [TOP, ("conf/../../outside/file", REGTYPE)],
        [("conf", SYMTYPE, "OUTSIDE"), ("conf/file", REGTYPE)],
        [TOP, ("conf/a", SYMTYPE, "OUTSIDE/file"), ("conf/a", REGTYPE)],
        [TOP, ("conf/a", SYMTYPE, "OUTSIDE"), ("conf/a", DIRTYPE)],
        [TOP, ("conf/a", DIRTYPE), ("conf/a", SYMTYPE, "OUTSIDE"), ("conf/a/file", REGTYPE)],
        [TOP, ("conf/a", LNKTYPE, "OUTSIDE/file")],
        [TOP, ("conf/a", SYMTYPE, "OUTSIDE/file"), ("conf/b", LNKTYPE, "conf/a")],
    ],
)
async def test_an_entry_that_leaves_the_requested_path_is_refused(target: Path, outside: Path, entries: list):
    before = state_of(outside)
    placed = [
        (name.replace("OUTSIDE", str(outside)), kind, *(each.replace("OUTSIDE", str(outside)) for each in link))
        for name, kind, *link in entries
    ]
    with pytest.raises(InvalidArgument, match="refusing to unpack"):
        await unpack(packed(*placed), target)
    assert (os.listdir(target), state_of(outside)) == ([], before)


async def test_a_second_copy_merges_and_replaces_the_links_of_the_first(target: Path, outside: Path):
    before = state_of(outside)
    links = ("conf/d", SYMTYPE, str(outside)), ("conf/f", SYMTYPE, str(outside / "file"))
    await unpack(packed(TOP, ("conf/kept", REGTYPE), *links), target)
    await unpack(packed(TOP, ("conf/d", DIRTYPE), ("conf/d/file", REGTYPE), ("conf/f", REGTYPE)), target)
    assert {(target / "conf" / name).read_text() for name in ("kept", "d/file", "f")} == {"new"}
    assert state_of(outside) == before


async def test_a_conflict_of_kinds_copies_nothing(target: Path):
    (target / "m").mkdir()
    with pytest.raises(InvalidArgument, match="cannot copy a file over the directory"):
        await unpack(packed((".", DIRTYPE), *((f"./{name}", REGTYPE) for name in "amz")), target, "/etc/.")
    assert os.listdir(target) == ["m"]


async def test_a_download_that_fails_between_two_entries_copies_nothing(target: Path):
    async def chunks() -> AsyncIterator[bytes]:
        yield packed(TOP, ("conf/a", REGTYPE))[: tarfile.BLOCKSIZE]
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        await unpack_untrusted(chunks(), "/etc/conf", target, keeps_owners=False)
    assert os.listdir(target) == []


@pytest.mark.long
async def test_random_and_damaged_archives_stay_inside_the_target(target: Path, outside: Path):
    generator, before = random.Random(7), state_of(outside)
    names = ("a", "b", "a/a", "a/file", "b/file", "a/a/file", ".", "../outside/file", "a/..")
    links = (str(outside), str(outside / "file"), "../outside", "../../outside", "a", "b")
    for _ in range(150):
        kinds = generator.choices((DIRTYPE, REGTYPE, SYMTYPE, LNKTYPE), k=generator.randint(1, 3))
        data = bytearray(packed(*((generator.choice(names), kind, generator.choice(links)) for kind in kinds)))
        if generator.random() < 0.2:
            data[generator.randrange(1024) :] = generator.randbytes(generator.randrange(600))
        with suppress(InvalidArgument):
            await unpack(bytes(data), target, "/.")
    assert state_of(outside) == before
    assert sorted(os.listdir(target.parent)) == ["outside", "target"]
    assert sorted(os.listdir(target)) == ["a", "b"]


@pytest.mark.parametrize("part", ["..\\x", "C:x", "a:stream", ".. ", "NUL", "con.txt", "aux .c", "COM¹", "conin$"])
def test_names_with_a_special_meaning_are_refused_on_windows(part: str):
    assert entry_parts(f"conf/{part}", "conf", is_windows=False) == ("conf", part)
    with pytest.raises(InvalidArgument, match="not a valid file name"):
        entry_parts(f"conf/{part}", "conf", is_windows=True)


@pytest.mark.parametrize("damage", ["checksum", "cut in a header", "cut between entries"])
async def test_an_archive_that_ends_early_copies_nothing(target: Path, damage: str):
    whole = packed(TOP, ("conf/a", REGTYPE), ("conf/b", REGTYPE))
    last = whole.index(b"conf/b")
    damaged = {
        "checksum": whole.replace(b"conf/b", b"conf/c"),
        "cut in a header": whole[: last + 100],
        "cut between entries": whole[:last],
    }
    with pytest.raises(InvalidArgument, match="damaged"):
        await unpack(damaged[damage], target)
    assert not list(target.iterdir())
