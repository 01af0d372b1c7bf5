"""BuildKit's FileSend: deliver the result of `--output` to the client, as an archive or file by file."""

import asyncio
import os
import stat
import tarfile
from collections.abc import AsyncIterable, AsyncIterator
from typing import IO, Final, NamedTuple

from pyswarm.common.tar_stream import TarReader
from pyswarm.engine.buildkit.file_listing import go_mode
from pyswarm.engine.buildkit.session import Session, protocol_error
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import buildkit_pb2 as buildkit

_METHOD: Final = "/moby.filesync.v1.FileSend/DiffCopy"
_EXPORTER_ID_HEADER: Final = "buildkit-attachable-exporter-id"
_ERROR_PREFIX: Final = "failed to write the output"
_CHUNK_BYTES: Final = 256 * 1024
_KINDS: Final = {
    tarfile.DIRTYPE: stat.S_IFDIR,
    tarfile.SYMTYPE: stat.S_IFLNK,
    tarfile.FIFOTYPE: stat.S_IFIFO,
    tarfile.CHRTYPE: stat.S_IFCHR,
    tarfile.BLKTYPE: stat.S_IFBLK,
}
_Packet = buildkit.Packet


class _Member(NamedTuple):
    """`serialized_stat` is the file's serialized Stat message, which takes a tenth of the memory of the parsed one."""

    serialized_stat: bytes
    start: int
    size: int


async def chunks_of(archive: IO[bytes], start: int = 0, size: int | None = None) -> AsyncIterator[bytes]:
    end = os.fstat(archive.fileno()).st_size if size is None else start + size
    for offset in range(start, end, _CHUNK_BYTES):
        yield os.pread(archive.fileno(), min(_CHUNK_BYTES, end - offset), offset)


async def send_archive(session: Session, exporter: int, chunks: AsyncIterable[bytes]) -> None:
    with session.stream(
        _METHOD, buildkit.BytesMessage, _ERROR_PREFIX, [(_EXPORTER_ID_HEADER, str(exporter))]
    ) as stream:
        async for data in chunks:
            for start in range(0, len(data), _CHUNK_BYTES):
                await stream.write(buildkit.BytesMessage(data=data[start : start + _CHUNK_BYTES]))
        await stream.finish()


async def send_files(session: Session, exporter: int, archive: IO[bytes]) -> None:
    """Send the files in `archive`, an uncompressed tar from the builder, to the client one by one."""
    try:
        members = await asyncio.to_thread(_members, archive)
    except tarfile.ReadError as error:
        raise FailedPrecondition(f"{_ERROR_PREFIX}: its archive is damaged: {error}", remedy="Build again.") from error
    with session.stream(_METHOD, _Packet, _ERROR_PREFIX, [(_EXPORTER_ID_HEADER, str(exporter))]) as stream:
        for member in members:
            await stream.write(_Packet(stat=buildkit.Stat.FromString(member.serialized_stat)))
        await stream.write(_Packet())
        while (packet := await stream.read()) is not None and packet.type == _Packet.PACKET_REQ:
            if len(members) <= packet.ID:
                raise protocol_error(f"{_ERROR_PREFIX}: the client requested a file that was not listed")
            async for data in chunks_of(archive, members[packet.ID].start, members[packet.ID].size):
                await stream.write(_Packet(type=_Packet.PACKET_DATA, ID=packet.ID, data=data))
            await stream.write(_Packet(type=_Packet.PACKET_DATA, ID=packet.ID))
        if packet is None or packet.type != _Packet.PACKET_FIN:
            reason = packet.data[:2000].decode(errors="replace") if packet else "the client aborted the transfer"
            raise FailedPrecondition(f"{_ERROR_PREFIX}: {reason}", remedy="")
        await stream.write(_Packet(type=_Packet.PACKET_FIN))
        await stream.finish()


def _members(archive: IO[bytes]) -> list[_Member]:
    """Return the members in the order that clients require: depth-first, sorted by name."""
    members: dict[bytes, _Member] = {}
    archive.seek(0)
    for info in TarReader(archive, requires_end_marker=True):
        if not (path := _path(info.name)):
            continue
        # A hard link becomes a separate file.
        _, start, size = members[_path(info.linkname)] if info.islnk() else (b"", info.offset_data, info.size)
        file = buildkit.Stat(
            path=path, mode=go_mode(_KINDS.get(info.type, stat.S_IFREG) | stat.S_IMODE(info.mode)), uid=info.uid,
            gid=info.gid, size=size, modTime=int(info.mtime) * 10**9,
            devmajor=info.devmajor, devminor=info.devminor,
            linkname=os.fsencode(info.linkname) if info.issym() else b"",
        )  # fmt: skip
        members[path] = _Member(file.SerializeToString(), start, size)
    return [members[path] for path in sorted(members, key=lambda path: path.replace(b"/", b"\0"))]


def _path(name: str) -> bytes:
    return os.fsencode(os.path.normpath(f"/{name}").lstrip("/"))
