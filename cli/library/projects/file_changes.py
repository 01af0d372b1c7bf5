"""Compare what a node would delete or replace in a merged folder with the local folder, and name it for the plan."""

import os
import posixpath
from collections.abc import Collection, Iterable
from functools import cache

from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.summary import FileChanges
from pyswarm.proto.v1.runtime_pb2 import FolderStatus


def still_present(build: ImageBuild, subpath: str, deleted: Iterable[bytes]) -> set[bytes]:
    """Return the volume's files that the image lacks but the local folder has, as after `git rm --cached`.

    The manifest cannot list them, or it would differ between checkouts. Names are compared exactly, because a rename
    may change only their case.
    """

    @cache
    def children(directory: str) -> dict[str, bool] | None:
        """Return whether each entry is a directory, or None if the user may not look."""
        parent, _, name = directory.rpartition("/")
        if directory and (siblings := children(parent)) is not None and not siblings.get(name):
            return {}
        try:
            with os.scandir(os.path.join(build.context, directory)) as entries:
                return {entry.name: entry.is_dir(follow_symlinks=False) for entry in entries}
        except PermissionError:
            return None

    def is_present(path: bytes) -> bool:
        directory, _, name = _below(path, subpath).rpartition("/")
        return (entries := children(directory)) is None or entries.get(name) is False

    is_directory = build.folder is not None and build.folder.top == ""
    return set(filter(is_present, deleted)) if is_directory else set()


def describe_changes(source: str, subpath: str, status: FolderStatus, spared: Collection[bytes]) -> FileChanges:
    """`source` is the local path that the volume has at `subpath`."""

    def names(paths: Iterable[bytes]) -> tuple[str, ...]:
        joined = (posixpath.normpath(f"{source}/{_below(path, subpath)}") for path in paths)
        return tuple(sorted(os.fsencode(name).decode(errors="replace") for name in joined))

    deleted = set(status.deleted).difference(spared, (conflict.path for conflict in status.conflicts))
    return FileChanges(source, deleted=names(deleted), replaced=names(status.replaced), spared=names(spared))


def _below(path: bytes, subpath: str) -> str:
    return os.fsdecode(path).removeprefix(subpath).lstrip("/")
