"""Select the files of a mounted folder for an image, and describe them in a manifest."""

import hashlib
import os
import stat
import sys
from collections.abc import Container, Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec
from msgspec import Struct

from pyswarm.cli.client.builds.build import context_entry, context_mode, context_stamp
from pyswarm.cli.library.projects.building.file_hashes import HashCache
from pyswarm.common.specs.storage.folder_manifest import (
    AUTHOR,
    DIGEST_BYTES,
    ENCODED_BYTES_MAX,
    MANIFEST_NAME,
    USUAL_UMASK,
    FileVersion,
    Manifest,
    Origin,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb


class FolderListing(Struct, frozen=True, kw_only=True):
    """Paths are relative to the build's context. `top` is the mounted one, or None if it does not exist.

    `paths` are selected by themselves, and include their parents. Of `trees`, everything is selected but the names
    that match `skipped`. `author` is the owner and group of the project's directory.
    For `spared` and `umask`, see `Manifest`. `statuses` are results of `lstat` that need not be asked for again.
    """

    top: str | None
    paths: Mapping[str, Origin] = {}
    trees: Mapping[str, Origin] = {}
    skipped: tuple[str, ...] = ()
    author: tuple[int, int] = (0, 0)
    spared: tuple[str, ...] = ()
    umask: int = USUAL_UMASK
    statuses: Mapping[str, os.stat_result] = {}

    def origin_of(self, path: str) -> Origin | None:
        """Return None for a path that is not selected."""
        if path in self.paths:
            return None if path == MANIFEST_NAME else self.paths[path]
        parent, _, name = path.rpartition("/")
        while parent and parent not in self.trees:
            parent = parent.rpartition("/")[0]
        return None if any(fnmatchcase(name, pattern) for pattern in self.skipped) else self.trees.get(parent)


class FolderFiles(Struct, frozen=True):
    """The selected files as they were read. `records` have the status and any SHA-256 of each path, parents first."""

    context: Path
    records: Mapping[bytes, tuple[os.stat_result, bytes]]
    manifest: Manifest
    encoded_manifest: bytes

    def entries(self, paths: Container[bytes]) -> list[pb.ContextEntry]:
        """Return a build context of these paths and the manifest. Raises OSError."""
        entries = []
        for path, (status, sha256) in self.records.items():
            if path in paths:
                entries.append(context_entry(str(self.context), os.fsdecode(path), status))
                entries[-1].sha256 = sha256
        manifest = pb.ContextEntry(
            path=MANIFEST_NAME.encode(),
            mode=stat.S_IFREG | 0o600,
            size=len(self.encoded_manifest),
            sha256=hashlib.sha256(self.encoded_manifest).digest(),
        )
        return [*entries, manifest]


def read_folder(context: Path, folder: FolderListing) -> FolderFiles:
    """List and hash the selected files. Sockets and devices are left out. Raises InvalidArgument, OSError."""
    top, hashes, (author_uid, author_gid) = os.fsencode(folder.top or ""), HashCache(context), folder.author
    files, records = {}, {}
    for name, status, origin in _selected_paths(context, folder):
        path, mode, size_bytes, sha256 = os.fsencode(name), context_mode(status), 0, b""
        if stat.S_ISREG(mode):
            size_bytes = status.st_size
            sha256 = hashes.sha256(path, (size_bytes, status.st_mtime_ns, context_stamp(status)))
            digest = sha256[:DIGEST_BYTES]
        elif stat.S_ISLNK(mode):
            mode, digest = stat.S_IFLNK | 0o777, context_entry(str(context), name, status).link
        elif stat.S_ISDIR(mode):
            mode, digest = stat.S_IFDIR | 0o755 if sys.platform == "win32" and not path else mode, b""
        else:
            continue
        uid = AUTHOR if status.st_uid == author_uid else status.st_uid
        gid = AUTHOR if status.st_gid == author_gid else status.st_gid
        files[path.removeprefix(top)] = FileVersion(mode, size_bytes, digest, uid, gid, origin)
        if path:
            records[path] = status, sha256
    hashes.save(records)
    manifest = Manifest(files, top, tuple(map(os.fsencode, folder.spared)), folder.umask)
    encoded = msgspec.msgpack.encode(manifest)
    if len(encoded) > ENCODED_BYTES_MAX:
        raise InvalidArgument(f"{context} has too many files", remedy="Mount less of it, or mount it with `:ro`.")
    return FolderFiles(context, records, manifest, encoded)


def _selected_paths(context: Path, folder: FolderListing) -> Iterator[tuple[str, os.stat_result, Origin]]:
    """Walk depth first, by name. Another order would change the manifest's digest, and so restart services."""
    if folder.top == "":
        yield "", context.stat(), folder.origin_of("") or Origin.TRACKED
    pending = sorted(os.listdir(context), reverse=True)
    while pending:
        path = pending.pop()
        if (origin := folder.origin_of(path)) is not None:
            status = folder.statuses.get(path) or os.lstat(f"{context}/{path}")
            yield path, status, origin
            if stat.S_ISDIR(status.st_mode):
                pending += [f"{path}/{name}" for name in sorted(os.listdir(f"{context}/{path}"), reverse=True)]
