"""Set aside or erase what an ended task's container has in its writable layer. Blocking; raises OSError.

Files that look temporary are kept too, because that is a guess, but in a set of their own that raises no alert.
`written_files.py` does the same for private copies.
"""

import os
import posixpath
import stat
from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from pyswarm.agent_runtime.container.mounts.written_files import (
    CACHE_NAMES,
    has_own_content,
    run_seconds_of,
    written_changes,
)
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.volume.kept.records import KeptReason, origin_of
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.agent_runtime.volume.merge.files import observe
from pyswarm.common.rules.storage.host_data import may_hold_data
from pyswarm.common.values.container_name import CONTAINER_LABEL


def set_layer_aside(store: KeptFiles, record: ContainerRecord, upper: Path) -> None:
    """Also raises FailedPrecondition."""
    container_name = record.config.labels.get(CONTAINER_LABEL)
    target = f"{container_name}:/" if container_name else "/"
    mount_points = [posixpath.normpath(mount.target) for mount in record.config.mounts]

    with directory_descriptor(upper) as root:
        changed = written_changes(root, record.created.layers, mount_points=mount_points)
        paths = [change.path for change in changed if has_own_content(upper, change)]
        data = _data_paths(root, paths)
        temporary = sorted(set(paths).difference(data))

        for reason, selected in ((KeptReason.ABANDONED, data), (KeptReason.TEMPORARY, temporary)):
            if selected:
                origin = origin_of(record.config.labels, target, reason)
                store.link(origin, root, selected, run_seconds=run_seconds_of(record))


def erase_layer(upper: Path) -> None:
    """The directory itself stays, for `docker diff` and `docker cp`."""
    for entry in upper.iterdir():
        if stat.S_ISDIR(entry.lstat().st_mode):
            remove_tree(str(entry))
        else:
            entry.unlink()


def _data_paths(root: int, paths: Sequence[str]) -> list[str]:
    """Return the files that a user may miss. Links and empty files, such as locks, count only beside others."""
    lasting = [path for path in paths if not _is_temporary(path)]

    # Entrypoints write settings into /etc at each start, but some programs have their database there.
    among_settings = {path for path in lasting if _is_below_system_path(path)}
    with_database = {posixpath.dirname(path) for path in among_settings if _is_database(root, path)}
    data = [path for path in lasting if path not in among_settings or posixpath.dirname(path) in with_database]

    statuses = (os.lstat(path, dir_fd=root) for path in data)
    return data if any(stat.S_ISREG(status.st_mode) and status.st_size for status in statuses) else []


def _is_temporary(path: str) -> bool:
    """A directory called `cache` counts as `.cache` does."""
    is_in_cache = any(f".{name}" in CACHE_NAMES for name in path.split("/")[:-1])
    return is_in_cache or path.startswith(("tmp/", "var/tmp/")) or not may_hold_data(f"/{path}")


def _is_below_system_path(path: str) -> bool:
    """Whether it is in /etc or /var/log."""
    return not all(may_hold_data(f"/{parent}") for parent in PurePosixPath(path).parents[:-1])


def _is_database(root: int, path: str) -> bool:
    file = observe(root, os.fsencode(path), sizes=())
    return file is not None and file.is_database
