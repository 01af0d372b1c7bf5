"""Mount file systems as volumes in the host's mount namespace, where they outlive the daemon. Blocking."""

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from pyswarm.agent_runtime.kernel import mounts
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import syscall, unmount
from pyswarm.agent_runtime.volume.file_system import FileSystem, remedy_for
from pyswarm.common.stored_paths import is_directory
from pyswarm.proto.errors import FailedPrecondition

_MESSAGE_BYTES = 4096


class Mounter(Protocol):
    """Interface to the kernel's mount calls."""

    def mount(self, wanted: FileSystem, at: Path) -> None:
        """Mount a file system at a directory. Raises FailedPrecondition with the kernel's reason."""

    def unmount(self, at: Path) -> None:
        """Unmount lazily, even if the file system is still in use."""

    def mounted(self, root: Path) -> list[Path]:
        """Return where something is mounted below a directory, deepest first."""


class KernelMounter:
    def mount(self, wanted: FileSystem, at: Path) -> None:
        try:
            tree = _new(wanted) if wanted.kind else _directory(wanted)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            details = "".join(f" ({message})" for message in getattr(error, "__notes__", ()))
            remedy = remedy_for(wanted, error.errno or 0)
            raise FailedPrecondition(f"cannot mount {wanted}: {reason}{details}", remedy=remedy) from error
        try:
            syscall("move_mount", tree, b"", n.AT_FDCWD, os.fsencode(at), n.MOVE_MOUNT_F_EMPTY_PATH)
        finally:
            os.close(tree)

    def unmount(self, at: Path) -> None:
        unmount(at)

    def mounted(self, root: Path) -> list[Path]:
        return mounts.mounts_below(root)


def _directory(wanted: FileSystem) -> int:
    """Return a detached copy of a directory of the node."""
    if not is_directory(Path(wanted.source)):
        os.stat(wanted.source)
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
    tree = mounts.clone_tree(Path(wanted.source), recursive=wanted.recursive)
    mounts.change(tree, add=wanted.attributes, propagation=n.MS_PRIVATE, recursive=wanted.recursive)
    return tree


def _new(wanted: FileSystem) -> int:
    """Return a detached mount of a file system. An OSError carries the kernel's messages as notes."""
    context = syscall("fsopen", wanted.kind.encode(), n.FSOPEN_CLOEXEC)
    try:
        return _created(context, wanted)
    except OSError as error:
        with suppress(OSError):  # ENODATA: no more messages
            while message := os.read(context, _MESSAGE_BYTES).decode(errors="replace"):
                error.add_note(message[2:].strip())  # strip the prefix that gives the message's level
        raise
    finally:
        os.close(context)


def _created(context: int, wanted: FileSystem) -> int:
    syscall("fsconfig", context, n.FSCONFIG_SET_STRING, b"source", os.fsencode(wanted.source), 0)
    for option in wanted.options:
        key, equals, value = option.partition("=")
        if equals:
            syscall("fsconfig", context, n.FSCONFIG_SET_STRING, os.fsencode(key), os.fsencode(value), 0)
        else:
            syscall("fsconfig", context, n.FSCONFIG_SET_FLAG, os.fsencode(key), None, 0)
    syscall("fsconfig", context, n.FSCONFIG_CMD_CREATE, None, None, 0)
    return syscall("fsmount", context, n.FSMOUNT_CLOEXEC, wanted.attributes)


def address_of(server: str) -> str:
    """Return a server's first IP address from the system resolver. Raises FailedPrecondition."""
    try:
        return str(socket.getaddrinfo(server, None, type=socket.SOCK_STREAM)[0][4][0])
    except (OSError, UnicodeError) as error:
        raise FailedPrecondition(
            f"failed to resolve the server {server}: {error}",
            remedy="Correct the name in the volume's options, or check that this node can resolve it.",
        ) from error
