"""A transfer with the real tar keeps every kind of file, and leaves nothing behind when it fails."""

import asyncio
import io
import os
import tarfile
import threading
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path

import pytest
from lib.volumes.file_kinds import TERABYTE, add_every_kind, metadata

from pyswarm.agent_runtime.kernel.submounts import in_private_mount_namespace
from pyswarm.agent_runtime.kernel.syscalls import mount
from pyswarm.agent_runtime.volume.copies import tar
from pyswarm.agent_runtime.volume.copies.digest import tree_digest
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies
from pyswarm.agent_runtime.volume.copies.transfer import receive_copy, send_directory
from pyswarm.agent_runtime.volume.volumes import Volumes, read_volume
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, ResourceExhausted, Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

pytestmark = pytest.mark.kernel


@pytest.fixture
def data(tmp_path: Path) -> Path:
    volumes = Volumes(tmp_path / "source/volumes", lambda: 1.0)
    volumes.prepare()
    volumes.create("db", {"stack": "shop"})
    volumes.directory("db").mkdir()
    (volumes.directory("db") / "file").write_bytes(b"rows" * 100_000)
    return volumes.directory("db")


@pytest.fixture
def copies(tmp_path: Path) -> VolumeCopies:
    return copies_in(tmp_path / "destination")


def copies_in(folder: Path) -> VolumeCopies:
    volumes = Volumes(folder / "volumes", lambda: 2.0)
    volumes.prepare()
    return VolumeCopies(volumes, lambda: 2.0)


async def export(data: Path) -> list[pb.VolumeChunk]:
    return [chunk async for chunk in send_directory(data.parent, "db", copy_id="c1")]


async def stream(chunks: Iterable[pb.VolumeChunk]) -> AsyncIterator[pb.VolumeChunk]:
    for chunk in chunks:
        yield chunk


async def test_every_kind_of_file_arrives_as_it_was(data: Path, copies: VolumeCopies) -> None:
    add_every_kind(data)
    await receive_copy(copies, send_directory(data.parent, "db", copy_id="c1"))
    copy = copies.path("c1") / "_data"
    assert metadata(copy) == metadata(data)
    assert (copy / "file").read_bytes() == (data / "file").read_bytes()
    assert (copy / "hard").samefile(copy / "file")
    assert (copy / "sparse").stat().st_size == TERABYTE
    assert (copy / "sparse").stat().st_blocks < 1000
    assert not (copy / "socket").exists()
    volume = read_volume(copies.path("c1"))
    assert volume is not None
    assert volume.labels == {"stack": "shop"}


def overwrite_one_byte(path: Path) -> None:
    with path.open("r+b") as file:
        file.write(b"R")


def break_hard_link(path: Path) -> None:
    content = path.read_bytes()
    path.unlink()
    path.write_bytes(content)


@pytest.mark.parametrize(
    "change",
    [
        overwrite_one_byte,
        break_hard_link,
        lambda path: os.truncate(path, 1 << 20),
        lambda path: path.chmod(0o600),
        lambda path: os.chown(path, 0, 1),
        lambda path: os.setxattr(path, "user.a", b""),
        lambda path: path.rename(path.with_name("other")),
        lambda path: path.parent.chmod(0o700),
    ],
)
def test_the_digest_notices_a_change_that_keeps_the_times(data: Path, change: Callable[[Path], object]) -> None:
    def digest() -> str:
        for path in (data, *data.iterdir()):
            os.utime(path, (1, 1))
        return tree_digest(data, threading.Event())

    (data / "hard").hardlink_to(data / "file")
    before = digest()
    change(data / "file")
    assert digest() != before


def test_the_digest_takes_a_hole_for_zeros(data: Path) -> None:
    digests = set()
    for zeros in (b"", bytes(500_000)):
        with (data / "file").open("wb") as file:
            file.write(zeros)
            file.seek(500_000)
            file.write(b"end")
        os.utime(data / "file", (1, 1))
        digests.add(tree_digest(data, threading.Event()))
    assert len(digests) == 1


async def test_a_repeated_import_keeps_the_complete_copy(data: Path, copies: VolumeCopies) -> None:
    chunks = await export(data)
    first = await receive_copy(copies, stream(chunks))
    assert first.size_bytes == 400_000
    assert await receive_copy(copies, stream(chunks[:1])) == first


async def test_a_damaged_stream_leaves_nothing(data: Path, copies: VolumeCopies) -> None:
    header, *blocks, digest = await export(data)
    archive = b"".join(chunk.data for chunk in blocks)
    for chunks, error, text in (
        ([header, *blocks], Unavailable, "ended early"),
        ([header, pb.VolumeChunk(data=archive[:200_000]), digest], FailedPrecondition, "failed to write"),
        ([header, pb.VolumeChunk(data=archive.replace(b"rows", b"cows", 1)), digest], FailedPrecondition, "differs"),
        ([*blocks, digest], InvalidArgument, "header"),
        ([pb.VolumeChunk(header=pb.VolumeHeader(name="db", copy_id="../c1"))], InvalidArgument, "invalid copy id"),
    ):
        with pytest.raises(error, match=text):
            await receive_copy(copies, stream(chunks))
        assert os.listdir(copies.root) == []


async def test_a_cancelled_import_leaves_nothing(data: Path, copies: VolumeCopies) -> None:
    chunks, has_stalled = await export(data), asyncio.Event()

    async def stalling() -> AsyncIterator[pb.VolumeChunk]:
        yield chunks[0]
        yield chunks[1]
        has_stalled.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(receive_copy(copies, stalling()))
    await has_stalled.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert os.listdir(copies.root) == []


async def test_too_little_space_is_refused_before_any_data_is_read(copies: VolumeCopies) -> None:
    header = pb.VolumeHeader(name="db", copy_id="c1", size_bytes=1 << 60)
    with pytest.raises(ResourceExhausted, match="not enough disk space"):
        await receive_copy(copies, stream([pb.VolumeChunk(header=header)]))


def test_a_disk_that_fills_up_is_reported_and_freed(data: Path, tmp_path: Path) -> None:
    async def receive() -> None:
        copies = copies_in(tmp_path / "small")
        chunks = await export(data)
        chunks[0].header.size_bytes = 0
        with pytest.raises(ResourceExhausted, match="is full"):
            await receive_copy(copies, stream(chunks))
        assert os.listdir(copies.root) == []

    def on_small_disk() -> None:
        mount("tmpfs", tmp_path / "small", "tmpfs", 0, "size=2m")
        # The threads of the shared pool are outside this mount namespace.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("pyswarm.agent_runtime.threads._LONG_JOB_POOL", None)
            asyncio.run(receive())

    (data / "file").write_bytes(b"x" * 3_000_000)
    (tmp_path / "small").mkdir()
    in_private_mount_namespace(on_small_disk)


@pytest.mark.parametrize("trusts_names", [False, True])
async def test_an_archive_cannot_write_outside_its_copy(
    copies: VolumeCopies, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trusts_names: bool
) -> None:
    if trusts_names:  # as if tar's own checks had a bug
        monkeypatch.setattr(tar, "_EXTRACT", (*tar._EXTRACT, "--absolute-names"))
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "kept").write_text("kept")
    before, content = metadata(outside), io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        for name, kind, target in (
            (f"{outside}/absolute", tarfile.REGTYPE, ""),
            ("../../../../../outside/relative", tarfile.REGTYPE, ""),
            ("link", tarfile.SYMTYPE, str(outside)),
            ("link/through", tarfile.REGTYPE, ""),
            ("hard", tarfile.LNKTYPE, f"{outside}/kept"),
        ):
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, target
            archive.addfile(member)
    header = pb.VolumeHeader(name="db", copy_id="c1")
    chunks = [pb.VolumeChunk(header=header), pb.VolumeChunk(data=content.getvalue()), pb.VolumeChunk(digest="x")]
    with pytest.raises(FailedPrecondition, match="Read-only file system" if trusts_names else "failed to write"):
        await receive_copy(copies, stream(chunks))
    assert metadata(outside) == before


@pytest.mark.parametrize("state", [None, b"", b"manifest" * 300_000], ids=["none", "empty", "large"])
async def test_the_merge_state_arrives_with_the_data(data: Path, copies: VolumeCopies, state: bytes | None) -> None:
    (data.parent / "merge-staging").mkdir()
    if state is not None:
        data.with_name("merge-state").write_bytes(state)
    await receive_copy(copies, stream(await export(data)))
    extra = {path.name: path.read_bytes() for path in copies.path("c1").glob("merge-*")}
    assert extra == ({} if state is None else {"merge-state": state})


async def test_a_receiver_that_drops_the_merge_state_keeps_no_copy(data: Path, copies: VolumeCopies) -> None:
    data.with_name("merge-state").write_bytes(b"manifest")
    chunks = [chunk for chunk in await export(data) if not chunk.HasField("merge_state")]
    with pytest.raises(FailedPrecondition, match="differs from the original"):
        await receive_copy(copies, stream(chunks))
    assert not copies.path("c1").exists()
