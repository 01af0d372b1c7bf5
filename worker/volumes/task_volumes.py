"""Task volumes, and the /dev/shm that a task's containers share. A task that ends by itself leaves them to the next.

They are directories and tmpfs mounts of the node (`common/specs/storage/task_directory.py`), so they outlive the
daemons and any single container. The directories are the only state: every operation can be repeated after a crash.
"""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.task_directory import SHARED_MEMORY, task_volume_path
from pyswarm.common.stored_paths import is_directory, list_matching, path_exists
from pyswarm.proto.model.spec import TaskSpec, containers_of, mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.worker.commands import run_command
from pyswarm.worker.volumes.task_storage import needs_directory

log = get_logger(__name__)

SHARED_MEMORY_BYTES: Final = 64 * 1024 * 1024
"""Docker's default size of /dev/shm."""
REMOVE_SECONDS_MAX: Final = 600.0

_INITIALIZED: Final = ".initialized"
"""The file in a task's directory with the identity of the boot in which its init containers completed."""
_RETAINED: Final = ".retained"
"""The same file, while the directory waits for the next task. Renaming it also works on a full disk."""


class _Volume(NamedTuple):
    """A `size_bytes` of 0 selects the tmpfs default, half of the memory. A `group` of -1 means no group."""

    name: str
    mode: int
    group: int = -1
    in_memory: bool = False
    size_bytes: int = 0


class TaskVolumes:
    """`root` has one directory for each task that needs one."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def create(self, task_id: str, task: TaskSpec) -> str:
        """Create the task's volumes that are missing, and return its directory; "" if it needs none.

        The placeholders in `task` must already be filled in. Raises InvalidArgument, OSError.
        """
        if not needs_directory(task):
            return ""
        directory = f"{self._root}/{task_id}"
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        for volume in _volumes_of(task):
            await _create(Path(task_volume_path(directory, volume.name)), volume)
        return directory

    def mark_initialized(self, task_id: str, *, boot: str) -> None:
        """Raises OSError."""
        atomic_write(self._root / task_id / _INITIALIZED, boot, sync=Sync.NONE)

    def retain(self, task_id: str) -> None:
        """Leave an ended task's volumes to the next task, unless they are half initialized. Raises OSError."""
        with suppress(FileNotFoundError):
            (self._root / task_id / _INITIALIZED).rename(self._root / task_id / _RETAINED)

    def is_retained(self, task_id: str) -> bool:
        return path_exists(self._root / task_id / _RETAINED)

    async def take_over(self, task_id: str, *, source_id: str) -> str | None:
        """Replace a task's unused volumes with those that another has left. Can be repeated. Raises OSError.

        Returns the boot in which they were initialized, or None if the task keeps its own.
        """
        own, source = self._root / task_id, self._root / source_id
        if self.is_retained(source_id):
            # A reboot has emptied the volumes in memory, so the new ones stay in their place.
            for volume in list_matching(own, "*"):
                if volume.is_mount() and not (lost := source / volume.name).is_mount():
                    lost.mkdir(exist_ok=True)
                    await run_command("mount", "--bind", str(volume), str(lost))
            await self.remove(task_id)
            source.rename(own)

        if path_exists(own / _RETAINED):
            (own / _RETAINED).rename(own / _INITIALIZED)
        return (own / _INITIALIZED).read_text() if path_exists(own / _INITIALIZED) else None

    async def remove(self, task_id: str) -> None:
        """Remove a task's volumes, if it has any. Raises OSError."""
        directory = f"{self._root}/{task_id}"
        if not os.access(directory, os.F_OK):
            return
        if mount_points := [str(path) for path in Path(directory).iterdir() if path.is_mount()]:
            await run_command("umount", "--lazy", *mount_points, seconds=REMOVE_SECONDS_MAX)
        # Unlike shutil.rmtree, rm copes with any depth, and does not compete for the GIL.
        await run_command("rm", "-rf", "--one-file-system", "--", directory, seconds=REMOVE_SECONDS_MAX)

    async def keep_only(self, task_ids: Collection[str]) -> None:
        """Remove the volumes of all other tasks, such as those that the journal lost in a power failure."""
        existing = os.listdir(self._root) if is_directory(self._root) else []
        for task_id in sorted(set(existing) - set(task_ids)):
            try:
                await self.remove(task_id)
            except OSError as error:
                log.error(
                    "failed to remove a task's volumes; retrying when the agent restarts", task=task_id, reason=error
                )


def _volumes_of(task: TaskSpec) -> Iterator[_Volume]:
    mode, group = (0o2777, int(task.fs_group)) if task.fs_group else (0o777, -1)
    # The managers have checked that all mounts of a volume have the same options.
    for mount in mounts_of(task):
        if mount.type is MountType.TASK:
            yield _Volume(mount.source, mode, group, mount.in_memory, mount.tmpfs_size_bytes or _memory_limit(task))
    if task.companions:
        sizes = (spec.confinement.shm_size_bytes for spec in containers_of(task) if spec.confinement)
        yield _Volume(SHARED_MEMORY, 0o1777, in_memory=True, size_bytes=max(sizes, default=0) or SHARED_MEMORY_BYTES)


def _memory_limit(task: TaskSpec) -> int:
    """Return the sum of the containers' memory limits; 0 if one has none.

    Those limits alone do not bound a tmpfs: a restarted sidecar is not charged for the files of its earlier runs.
    """
    limits = [task.resources.limits.memory_bytes, *(other.resources.limits.memory_bytes for other in task.companions)]
    return sum(limits) if all(limits) else 0


async def _create(data: Path, volume: _Volume) -> None:
    if path_exists(data):
        return
    data.parent.mkdir(parents=True, exist_ok=True)
    if volume.in_memory and not data.parent.is_mount():
        options = ["mode=0700", "nosuid", "nodev"]
        options += ["noexec"] if volume.name == SHARED_MEMORY else []
        options += [f"size={volume.size_bytes}"] if volume.size_bytes else []
        await run_command("mount", "-t", "tmpfs", "-o", ",".join(options), "pyswarm-task", str(data.parent))
    temporary = data.with_name("new")
    temporary.mkdir(exist_ok=True)
    os.chown(temporary, -1, volume.group)
    temporary.chmod(volume.mode)
    temporary.rename(data)
