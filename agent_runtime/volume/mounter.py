"""Mount file systems as volumes in the host's mount namespace, where they outlive the daemon. Blocking."""

import errno
import os
import socket
from pathlib import Path
from typing import Protocol

from pyswarm.agent_runtime.kernel import mounts
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.syscalls import syscall, unmount
from pyswarm.agent_runtime.volume.file_system import FileSystem, remedy_for
from pyswarm.common.stored_paths import is_directory
from pyswarm.proto.errors import FailedPrecondition


class Mounter(Protocol):
    def mount(self, file_system: FileSystem, target: Path) -> None:
        """Mount a file system at a directory. Raises FailedPrecondition with the kernel's reason."""

    def unmount(self, target: Path) -> None:
        """Unmount lazily, even if the file system is still in use."""

    def mounted(self, root: Path) -> list[Path]:
        """Return the mount points below a directory, deepest first."""


class KernelMounter:
    def mount(self, file_system: FileSystem, target: Path) -> None:
        try:
            tree = _new_mount(file_system) if file_system.kind else _bind_mount(file_system)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            details = "".join(f" ({message})" for message in getattr(error, "__notes__", ()))
            remedy = remedy_for(file_system, error.errno or 0)
            raise FailedPrecondition(f"cannot mount {file_system}: {reason}{details}", remedy=remedy) from error
        with closing_descriptor(tree):
            syscall("move_mount", tree, b"", n.AT_FDCWD, os.fsencode(target), n.MOVE_MOUNT_F_EMPTY_PATH)

    def unmount(self, target: Path) -> None:
        unmount(target)

    def mounted(self, root: Path) -> list[Path]:
        return mounts.mounts_below(root)


def _bind_mount(file_system: FileSystem) -> int:
    """Return a detached copy of a directory of the node."""
    if not is_directory(Path(file_system.source)):
        os.stat(file_system.source)
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
    tree = mounts.clone_tree(Path(file_system.source), recursive=file_system.recursive)
    mounts.change(tree, add=file_system.attributes, propagation=n.MS_PRIVATE, recursive=file_system.recursive)
    return tree


def _new_mount(file_system: FileSystem) -> int:
    return mounts.new(file_system.kind, (f"source={file_system.source}", *file_system.options), file_system.attributes)


def address_of(server: str) -> str:
    """Return a server's first IP address from the system resolver. Raises FailedPrecondition."""
    try:
        return str(socket.getaddrinfo(server, None, type=socket.SOCK_STREAM)[0][4][0])
    except (OSError, UnicodeError) as error:
        raise FailedPrecondition(
            f"failed to resolve the server {server}: {error}",
            remedy="Correct the name in the volume's options, or check that this node can resolve it.",
        ) from error
