"""Check that a local daemon's unix socket exists and is accessible. The sockets are for root only."""

import os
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
        raise for_root_only(socket) from error
    if not os.access(socket, os.W_OK, effective_ids=True):
        raise for_root_only(socket)
    return True


def for_root_only(socket: Path) -> PermissionDenied:
    return PermissionDenied(f"{socket} is for root only", remedy="Run the command again with sudo.")
