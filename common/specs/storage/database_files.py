"""Recognize a database file by its name, and refuse to mount one without its directory (pure)."""

import posixpath
from collections.abc import Iterator
from typing import Final

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import Mount, ServiceSpec, containers_of
from pyswarm.proto.model.states import MountType

_EXTENSIONS: Final = frozenset("db db3 sqlite sqlite3 duckdb rdb aof mdb bolt boltdb kdbx".split())  # noqa: SIM905

MOUNTED_ALONE: Final = (
    "is a database file in a mount of its own. A journal that the program writes beside it has the recent "
    "transactions, and would be missing from each copy, move and backup of the file"
)


def is_database_file(path: str) -> bool:
    name = posixpath.basename(path).lower()
    _, dot, extension = name.rpartition(".")
    return bool(dot) and extension in _EXTENSIONS and not name.startswith((".env.", "thumbs."))


def check_database_mounts(spec: ServiceSpec, old: ServiceSpec | None) -> None:
    """Raise InvalidArgument if a spec newly binds a database file alone. A service that has such a mount keeps it."""
    known = {(mount.source, mount.target) for mount in _lone_database_mounts(old)} if old is not None else set()
    for mount in _lone_database_mounts(spec):
        if (mount.source, mount.target) not in known:
            raise InvalidArgument(
                f"service {spec.name}: {mount.source} {MOUNTED_ALONE}",
                remedy="Mount the directory that has the file, or mount the file read-only.",
            )


def _lone_database_mounts(spec: ServiceSpec) -> Iterator[Mount]:
    """Managers cannot see the host's files, so both ends of the mount must be named like a database file."""
    for container in containers_of(spec.task_template):
        binds = [mount for mount in container.mounts if mount.type is MountType.BIND and not mount.read_only]
        yield from (mount for mount in binds if is_database_file(mount.source) and is_database_file(mount.target))
