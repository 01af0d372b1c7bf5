"""Create and check a task's host folders before it starts, and report whether they have content while it runs.

The managers say what the task must find (`Task.required_folders`), and withdraw it if another node has the content.
"""

import asyncio
import hashlib
import os
import stat
import sys
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.log import get_logger
from pyswarm.common.procfs import boot_id, read_mountinfo
from pyswarm.common.rules.storage.host_folders import is_within, shortcoming
from pyswarm.proto.model.objects import HostFolder
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.model.states import FolderState, TaskState
from pyswarm.worker.agent.tasks.record import TaskRecord

log = get_logger(__name__)

POLL_SECONDS = 1.0
FILLED_POLL_SECONDS = 30.0
"""A folder with content is read less often: a report that is out of date then costs a wait at most, not data."""

_LAST_CHECK_SECONDS: Final = 2.0
_LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "ntfs3", "overlay", "tmpfs", "vfat", "xfs", "zfs"}
)


class FolderStatus(NamedTuple):
    """`identity` is the device and inode, which change when a disk is unmounted."""

    state: FolderState
    identity: tuple[int, int] | None = None
    disk_id: str = ""


class FolderWatch:
    """`report_wait` gets the reason why the task may not start, and `wake` is called once it may."""

    def __init__(
        self, record: TaskRecord, node: str, report_wait: Callable[[Why], None], wake: Callable[[], None]
    ) -> None:
        self._record, self._node, self._report_wait, self._wake = record, node, report_wait, wake
        self._is_admitted = record.state >= TaskState.STARTING
        self._identities: dict[str, tuple[int, int] | None] = {}
        self._watcher: asyncio.Task[None] | None = None

    def admits(self, group: asyncio.TaskGroup) -> bool:
        """Begin to watch the folders, and return whether they are as the task needs them."""
        if not (self._record.accepted.task.required_folders or self._record.status.folders):
            return True
        if self._watcher is None:
            self._watcher = group.create_task(self._watch(), name="host folders")
        return self._is_admitted

    def end(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()

    async def check_after_exit(self) -> None:
        """Some programs write their only file when they stop."""
        self.end()
        if self._record.status.folders:
            try:
                await asyncio.wait_for(self._update(), _LAST_CHECK_SECONDS)
            except TimeoutError:
                log.warning("timed out reading the host folders of an ended task", task=self._record.task_id)

    async def _watch(self) -> None:
        while not self._is_admitted:
            if reason := await self._obstacle():
                try:
                    self._report_wait(reason)
                except OSError as error:
                    log.warning("failed to write a task to the journal", task=self._record.task_id, reason=error)
                await asyncio.sleep(POLL_SECONDS)
            else:
                await self._update()
                self._is_admitted = True
                self._wake()
        while True:
            await self._update()
            is_filled = all(folder.state is FolderState.FILLED for folder in self._record.status.folders)
            await asyncio.sleep(FILLED_POLL_SECONDS if is_filled else POLL_SECONDS)

    async def _obstacle(self) -> Why:
        """Folders are created last, so that a node which the task leaves again gets none."""
        required = self._record.accepted.task.required_folders
        for folder, status in zip(required, await _read_all(required), strict=True):
            if state := shortcoming(folder, HostFolder(folder.path, status.state, disk_id=status.disk_id)):
                service = self._record.accepted.service_name
                return ReasonCode.HOST_FOLDER.of(path=folder.path, state=state, node=self._node, service=service)
        for path in (folder.path for folder in required if folder.state is FolderState.MISSING):
            try:
                await run_in_dedicated_thread(partial(_create, path), name="host-folders")
            except OSError as error:
                return f"failed to create host folder {path} on node {self._node}: {error.strerror}; correct the path"
        return ""

    async def _update(self) -> None:
        folders = self._record.status.folders or self._record.accepted.task.required_folders
        updated = []
        for folder, status in zip(folders, await _read_all(folders), strict=True):
            # If the path now leads elsewhere, the container still has the folder that it was started with.
            is_same = self._identities.setdefault(folder.path, status.identity) == status.identity
            if is_same and status.state is not FolderState.MISSING:
                updated.append(replace(folder, state=status.state, disk_id=status.disk_id))
            elif self._record.status.folders:
                updated.append(folder)
        self._record.record_folders(tuple(updated))


def read_folder(path: str) -> FolderStatus:
    """Return what is at a path, following symbolic links. A new file system's `lost+found` is no content. Blocks."""
    try:
        status = os.stat(path)
        if stat.S_ISDIR(status.st_mode):
            with os.scandir(path) as entries:
                is_filled = any(entry.name != "lost+found" for entry in entries)
        else:
            is_filled = status.st_size > 0 or not stat.S_ISREG(status.st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return FolderStatus(FolderState.MISSING)
    except (OSError, ValueError):
        return FolderStatus(FolderState.UNKNOWN)  # such as an NFS export that only the container's user may read

    identity = status.st_dev, status.st_ino
    disk_id = "" if sys.platform == "win32" else _disk_id(os.path.realpath(path), identity)
    return FolderStatus(FolderState.FILLED if is_filled else FolderState.EMPTY, identity, disk_id)


@lru_cache(maxsize=1024)  # a node can have thousands of mounts
def _disk_id(real_path: str, identity: tuple[int, int]) -> str:
    """Machines from one image have equal devices and inodes, so the boot id tells them apart."""
    above = [mount for mount in read_mountinfo() if is_within(real_path, mount.mount_point.rstrip("/"))]
    innermost = max(reversed(above), key=lambda mount: len(mount.mount_point), default=None)
    if innermost is None or innermost.file_system not in _LOCAL_FILE_SYSTEMS:
        return ""
    return hashlib.sha256(f"{boot_id()} {identity}".encode()).hexdigest()[:16]


async def _read_all(folders: Sequence[HostFolder]) -> list[FolderStatus]:
    return await run_in_dedicated_thread(lambda: [read_folder(folder.path) for folder in folders], name="host-folders")


def _create(path: str) -> None:
    if not os.path.exists(path):
        os.makedirs(path, 0o755, exist_ok=True)
