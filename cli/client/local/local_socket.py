"""Check that a local daemon's unix socket exists and is accessible. common/daemon/socket_access.py says to whom."""

import os
import stat
import sys
from pathlib import Path

from pyswarm.common.platforms import IS_LINUX
from pyswarm.proto.errors import PermissionDenied


def is_served(socket: Path) -> bool:
    """Return whether a daemon's socket exists. Raises PermissionDenied if this user cannot access it."""
    if not IS_LINUX:
        return False
    try:
        socket.stat()  # since Python 3.14, `exists` hides a denied access
    except (FileNotFoundError, NotADirectoryError):
        return False
    except PermissionError as error:
        raise access_denied(socket) from error
    if not os.access(socket, os.W_OK, effective_ids=True):
        raise access_denied(socket)
    return True


def is_closed_to_user(path: Path) -> bool:
    """Whether this user may not read a file or directory. One that is known to be missing is not closed."""
    try:
        os.close(os.open(path, os.O_RDONLY))
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def access_denied(path: Path) -> PermissionDenied:
    """Return the error for a socket or file of the node that this user may not open."""
    from pyswarm.common.sudo import sudo_remedy  # not at the top, because every command loads this module

    if not (group := _admitted_group_name(path)):
        return PermissionDenied(f"{path} is for root only", remedy=sudo_remedy())
    return PermissionDenied(
        f"{path} is for root and the group {group} only",
        remedy=f"{sudo_remedy()}\n"
        f"Or join that group, which grants root access, and log in again: `sudo usermod -aG {group} $USER`.",
    )


def _admitted_group_name(path: Path) -> str:
    if sys.platform == "win32":
        return ""
    try:
        return path.group() if path.is_socket() and path.stat().st_mode & stat.S_IWGRP else ""
    except (OSError, KeyError):  # its directory is closed too, or the group has been deleted
        return ""
