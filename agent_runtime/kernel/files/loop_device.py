"""Attach a file to a loop device (linux/loop.h) that detaches itself when its last user is gone. Blocking."""

import errno
import fcntl
import os
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from io import FileIO
from pathlib import Path

from pyswarm.agent_runtime.kernel.syscalls import suppress_errno

_GET_STATUS64, _SET_CAPACITY, _CONFIGURE, _CTL_ADD, _CTL_GET_FREE = 0x4C05, 0x4C07, 0x4C0A, 0x4C80, 0x4C82
_AUTOCLEAR, _DIRECT_IO = 4, 16
_CONFIG = struct.Struct("=II52xI240x")
_STATUS = struct.Struct("=QQ216x")
_BLOCK_BYTES = 4096
_ATTEMPTS, _RETRY_SECONDS = 500, 0.02
_without_discard: set[str] = set()
"""Devices that an earlier user has turned discards off for. Some kernels cannot turn them on again."""


@contextmanager
def attached(image: Path, *, discard: bool = False) -> Iterator[str]:
    """Yield the path of the file's loop device, which has the file's current size. Raises OSError.

    Two devices for one file would corrupt it, and a mount can live on unseen in a container. So the device holds a
    lock on the file, and an existing device is reused. With `discard`, the device punches holes into the file, where
    a later write could find the disk full.
    """
    with _open_device(image, discard=discard) as device:
        path = str(device.name)
        if not discard:
            Path("/sys/block", Path(path).name, "queue/discard_max_bytes").write_text("0")
        fcntl.ioctl(device, _SET_CAPACITY)
        yield path


def wait_for_detach(image: Path) -> None:
    """Return when the file's loop device has lost its last user, or after ten seconds."""
    with FileIO(image) as file:
        for _ in range(_ATTEMPTS):
            with suppress_errno(errno.EAGAIN):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            time.sleep(_RETRY_SECONDS)


def _open_device(image: Path, *, discard: bool) -> FileIO:
    excluded = _without_discard if discard else set()
    with FileIO(image, "r+") as file:
        for _ in range(_ATTEMPTS):
            if device := _find(file, image.name, excluded) or _attach(file, discard=discard):
                return device
            time.sleep(_RETRY_SECONDS)
    raise OSError(errno.EBUSY, "another process has locked the file", str(image))


def _find(file: FileIO, name: str, excluded: set[str]) -> FileIO | None:
    status = os.fstat(file.fileno())
    for entry in Path("/sys/block").glob("loop*"):
        with suppress_errno(errno.ENOENT, errno.ENXIO, errno.ENODEV):  # it has no backing file, or is detaching
            if entry.name in excluded or not (entry / "loop/backing_file").read_bytes().endswith(
                os.fsencode(f"/{name}\n")
            ):
                continue
            with FileIO(f"/dev/{entry.name}") as device:
                identity = _STATUS.unpack(fcntl.ioctl(device, _GET_STATUS64, bytes(_STATUS.size)))
                if identity == (status.st_dev, status.st_ino):
                    return FileIO(device.name)
    return None


def _attach(file: FileIO, *, discard: bool) -> FileIO | None:
    """Return None if the file's previous device is still detaching, or another process took the free one first."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with FileIO("/dev/loop-control", "r+") as control:
            number = fcntl.ioctl(control, _CTL_GET_FREE)
            while discard and (f"loop{number}" in _without_discard or os.path.exists(f"/sys/block/loop{number}/loop")):
                number += 1
                with suppress_errno(errno.EEXIST):
                    fcntl.ioctl(control, _CTL_ADD, number)
        with FileIO(f"/dev/loop{number}", "r+") as device:
            fcntl.ioctl(device, _CONFIGURE, _CONFIG.pack(file.fileno(), _BLOCK_BYTES, _AUTOCLEAR | _DIRECT_IO))
            if discard and not _enable_discard(Path(f"/sys/block/loop{number}/queue")):
                _without_discard.add(f"loop{number}")
                return None
            return FileIO(device.name)  # some kernels refuse to mount a device that is open for writing
    except OSError as error:
        if error.errno not in (errno.EAGAIN, errno.EBUSY, errno.ENXIO):
            raise
        return None


def _enable_discard(queue: Path) -> bool:
    """Return False if the device refuses, although the file's file system can punch holes."""
    max_bytes = int((queue / "discard_max_hw_bytes").read_text()) >> 20 << 20  # a multiple of the block size
    with suppress_errno(errno.EINVAL):
        if max_bytes and not int((queue / "discard_max_bytes").read_text()):  # a write takes tens of milliseconds
            (queue / "discard_max_bytes").write_text(str(max_bytes))
        return True
    return False
