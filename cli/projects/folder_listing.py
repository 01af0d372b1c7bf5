"""Select the files of a mounted folder for an image, and describe them in a manifest."""

import os
import stat
import sys
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec
from msgspec import Struct

from pyswarm.common.specs.folder_manifest import (
    AUTHOR,
    DIGEST_BYTES,
    ENCODED_BYTES_MAX,
    MANIFEST_NAME,
    FileVersion,
    Manifest,
    Origin,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb


class FolderListing(Struct, frozen=True, kw_only=True):
    """Paths are relative to the build's context. `top` is the mounted one, or None if it does not exist.

    `paths` are selected by themselves, and include their parents. Of `trees`, everything is selected but the names
    that match `skipped`. `author` is the owner and group of the project's directory. For `spared`, see `Manifest`.
    """

    top: str | None
    paths: Mapping[str, Origin] = {}
    trees: Mapping[str, Origin] = {}
    skipped: tuple[str, ...] = ()
    author: tuple[int, int] = (0, 0)
    spared: tuple[str, ...] = ()

    def origin_of(self, path: str) -> Origin | None:
        """Return None for a path that is not selected."""
        if path in self.paths:
            return None if path == MANIFEST_NAME else self.paths[path]
        parent, _, name = path.rpartition("/")
        while parent and parent not in self.trees:
            parent = parent.rpartition("/")[0]
        return None if any(fnmatchcase(name, pattern) for pattern in self.skipped) else self.trees.get(parent)


def encode_manifest(context: Path, folder: FolderListing, entries: Sequence[pb.ContextEntry]) -> bytes:
    """`entries` are the selected files, with their hashes. Raises InvalidArgument, OSError."""
    top, files = os.fsencode(folder.top or ""), {}
    if folder.top == "":
        mode = stat.S_IFDIR | 0o755 if sys.platform == "win32" else context.stat().st_mode
        entries = [pb.ContextEntry(mode=mode), *entries]
    for entry in entries:
        path = os.fsdecode(entry.path)
        status = os.lstat(f"{context}/{path}")
        uid, gid = (
            AUTHOR if own == author else own
            for own, author in zip((status.st_uid, status.st_gid), folder.author, strict=True)
        )
        mode = stat.S_IFLNK | 0o777 if stat.S_ISLNK(entry.mode) else entry.mode
        digest, origin = entry.link or entry.sha256[:DIGEST_BYTES], folder.origin_of(path) or Origin.TRACKED
        files[entry.path.removeprefix(top)] = FileVersion(mode, entry.size, digest, uid, gid, origin)
    encoded = msgspec.msgpack.encode(Manifest(files, top, tuple(map(os.fsencode, folder.spared))))
    if len(encoded) > ENCODED_BYTES_MAX:
        raise InvalidArgument(f"{context} has too many files", remedy="Mount less of it, or mount it with `:ro`.")
    return encoded
