"""The writable layer of a container with `layer_limit_bytes`: ext4 in a sparse file, on a loop device. Blocking.

    <container>/
        layer-<id>.img       the file system, whose name lets `loop_device` find its device quickly
        layer/               its mount point, from the container's creation until its removal
            upper/ work/ image-mounts/
            hosts hostname resolv.conf docker/   the container may write these too; its directory links to them
            ballast          takes the blocks beyond the limit, and no space on the node's disk
            spare/           holds back blocks and inodes, so that a full layer can be mounted again

The mount is an ordinary one, because kernels before 6.15 take no detached mount as a layer of an overlay. The loop
device detaches itself after the unmount.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar

from pyswarm.agent_runtime.bundle import etc_files
from pyswarm.agent_runtime.bundle.spec_inputs import writable_directory
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.agent_runtime.kernel.files import loop_device
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.kernel.short_programs import run_program
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.common.rules.storage.layer_usage import describe_layer
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.system_packages import install_advice
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.confinement import LAYER_LIMIT_MAX_BYTES, LAYER_LIMIT_MIN_BYTES
from pyswarm.proto.v1 import types_pb2 as types

T = TypeVar("T")

_MIB: Final = 1 << 20
_BLOCK_BYTES: Final = 4096
_GROUP_BYTES: Final = 128 * _MIB
_LAST_GROUP_BYTES_MIN: Final = 10 * _MIB
"""mkfs drops a last block group that is hardly larger than its inode table."""
_SPARE_DIRECTORIES: Final = 16
_FULL_BELOW_BYTES: Final = _MIB
"""The kernel does not report an ENOSPC, and a large write fails before the last block is taken."""
_MKFS_SECONDS: Final = 60.0
_MKFS_OPTIONS: Final = (
    # One inode for each block, so that only empty files can run out of inodes first.
    *("-q", "-F", "-b", str(_BLOCK_BYTES), "-i", str(_BLOCK_BYTES), "-I", "256", "-m", "0"),
    # Whatever mke2fs.conf says. Backups of the superblock would cost a write each.
    *("-O", "none,has_journal,extent,huge_file,flex_bg,metadata_csum,64bit,dir_nlink,extra_isize,sparse_super2"),
    *("-O", "large_file,filetype,dir_index,ext_attr"),
    *("-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1,num_backup_sb=0"),
)
_MOUNT_OPTIONS: Final = "discard,noinit_itable,errors=remount-ro"
"""Deleted files give their space back to the node, and inode tables take none until they are used."""


def missing_support() -> str:
    """Return what this node lacks for limited layers; "" if nothing."""
    if in_user_namespace() or not path_exists(Path("/dev/loop-control")):
        return "loop devices"
    return "" if _mkfs_program() else "mkfs.ext4"


def check_config(limit_bytes: int) -> None:
    """Raise InvalidArgument or FailedPrecondition unless this node can create such a layer."""
    if not LAYER_LIMIT_MIN_BYTES <= limit_bytes <= LAYER_LIMIT_MAX_BYTES:
        raise InvalidArgument(
            f"cannot limit a writable layer to {limit_bytes} bytes", remedy="Give a size from 16 MiB to 8 TiB."
        )
    if missing := missing_support():
        raise FailedPrecondition(
            f"cannot limit the container's writable layer: this node has no {missing}",
            remedy=f"Run {install_advice('e2fsprogs')}, then `modprobe loop` on the node, and restart its pyswarmd.",
        )


def image_bytes(limit_bytes: int) -> int:
    """Return the size of a file system that has room for slightly more than `limit_bytes`."""
    kernel_reserve_bytes = min(limit_bytes // 32, 16 * _MIB) + limit_bytes // 200  # it depends on the version
    without_inodes = limit_bytes + _journal_mebibytes(limit_bytes) * _MIB + kernel_reserve_bytes
    size = (without_inodes + _MIB // 2) * 16 // 15 // _BLOCK_BYTES * _BLOCK_BYTES
    return size + _LAST_GROUP_BYTES_MIN if size > _GROUP_BYTES and size % _GROUP_BYTES < _LAST_GROUP_BYTES_MIN else size


def _journal_mebibytes(limit_bytes: int) -> int:
    return min(max(4, limit_bytes // (64 * _MIB)), 64)


def _mkfs_program() -> str | None:
    return shutil.which("mkfs.ext4", path=os.pathsep.join((*os.get_exec_path(), "/usr/sbin", "/sbin")))


class LimitedLayer:
    """`directory` is the container's. Methods raise OSError."""

    def __init__(self, directory: Path, record: ContainerRecord) -> None:
        self._directory = directory
        self._limit_bytes = record.config.layer_limit_bytes
        self.root = Path(writable_directory(directory, record.config))
        self.image = directory / f"layer-{record.id}.img"
        self.ballast = self.root / "ballast"

    def mount(self) -> None:
        """Do whatever is missing for an overlay to be mounted on the layer. Raises FailedPrecondition instead."""
        try:
            self._mount()
        except OSError as error:
            raise FailedPrecondition(
                f"failed to set up the limited writable layer {self.image}: {error.strerror}",
                remedy=f"Check the node's disk space and kernel log: `df -h {self._directory.parent}`, `dmesg`.",
            ) from error

    def _mount(self) -> None:
        if self.root.is_mount():
            with syscalls.suppress_errno(errno.EROFS, errno.EIO):
                self._set_up()
                return
            # ext4 stops writing when the node's disk is full beneath it. Mounting it again replays its journal.
            self.unmount()
            # The kernel frees an exited container's overlay late. Until then, a new mount would get the stopped ext4.
            loop_device.wait_for_detach(self.image)
        if not path_exists(self.image):
            self._format()
        self.root.mkdir(mode=0o700, exist_ok=True)
        with loop_device.attached(self.image, discard=True) as device:
            syscalls.mount(device, self.root, "ext4", n.MS_NODEV, _MOUNT_OPTIONS)
        self._set_up()

    def unmount(self) -> None:
        if self.root.is_mount():
            syscalls.unmount(self.root)
            self.root.rmdir()  # also detaches the copies of the mount in other mount namespaces

    def take_from(self, other: "LimitedLayer") -> None:
        """Replace this unused layer with that of a stopped container. Can be repeated."""
        if not path_exists(other.image):
            return
        self.unmount()
        if other.root.is_mount():
            # An unmount is lazy. Through a second loop device, the file system could be mounted twice and corrupted.
            self.root.mkdir(mode=0o700, exist_ok=True)
            syscalls.mount(str(other.root), self.root, "", n.MS_BIND)
        other.image.rename(self.image)
        other.unmount()

        self._mount()
        with suppress(FileNotFoundError):
            remove_tree(f"{self.root}/docker/containers")  # has a directory for each container's id

    def usage(self) -> types.LayerUsage:
        disk = os.statvfs(self.root)
        free_bytes = disk.f_bavail * disk.f_frsize
        return types.LayerUsage(
            used_bytes=max(0, self._limit_bytes - free_bytes),
            limit_bytes=self._limit_bytes,
            is_full=free_bytes < _FULL_BELOW_BYTES or not disk.f_favail,
        )

    @contextmanager
    def reporting_limit(self) -> Iterator[None]:
        """Raise ResourceExhausted for an ENOSPC that is due to the limit, and not to the node's disk."""
        try:
            yield
        except OSError as error:
            if error.errno != errno.ENOSPC or not (usage := self.usage()).is_full:
                raise
            raise ResourceExhausted(
                f"no space left in the container's writable layer: {describe_layer(usage)}",
                remedy="Delete files in the container, or create it again with a larger `--storage-opt size`.",
            ) from error

    def with_room(self, mount_overlays: Callable[[], T]) -> T:
        """Call `mount_overlays` with the spare released, and take it again before anything else writes."""
        self.mount()
        result = mount_overlays()
        with suppress(OSError):  # the overlays may have used some of it
            for number in range(_SPARE_DIRECTORIES):
                (self.root / f"spare/{number}").mkdir(parents=True, exist_ok=True)
        return result

    def release_spare(self) -> None:
        with suppress(FileNotFoundError):
            remove_tree(f"{self.root}/spare")

    def _format(self) -> None:
        temporary = self.image.with_suffix(".new")
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb") as file:
            file.truncate(image_bytes(self._limit_bytes))
        arguments = (*_MKFS_OPTIONS, "-J", f"size={_journal_mebibytes(self._limit_bytes)}", str(temporary))
        if reason := run_program(_mkfs_program() or "mkfs.ext4", arguments, timeout_seconds=_MKFS_SECONDS):
            raise OSError(errno.EIO, f"mkfs.ext4 failed: {reason}")
        temporary.rename(self.image)

    def _set_up(self) -> None:
        """Each step can be repeated, and `upper` appears last."""
        self.release_spare()
        os.utime(self.root)  # makes ext4 stop writing if its journal is aborted, but reports no error
        os.utime(self.root)  # fails if ext4 has stopped writing
        for name in (*etc_files.NAMES, "docker"):
            with suppress(FileExistsError):
                (self._directory / name).symlink_to(f"{self.root.name}/{name}")
        if path_exists(self.root / "upper"):
            return
        for name in ("docker", "work", "upper.new"):
            (self.root / name).mkdir(exist_ok=True)
        with self.ballast.open("wb") as file:
            disk = os.statvfs(self.root)
            if (excess_bytes := disk.f_bavail * disk.f_frsize - self._limit_bytes) > 0:
                os.posix_fallocate(file.fileno(), 0, excess_bytes)
        # The container's directory has an empty `upper` with the owner and mode that the image gives to /.
        top = (self._directory / "upper").stat()
        os.chown(self.root / "upper.new", top.st_uid, top.st_gid)
        os.chmod(self.root / "upper.new", top.st_mode)
        (self.root / "upper.new").rename(self.root / "upper")
