"""Open the sockets that the CLI uses to the group that may use the Docker API's socket, and to nobody else.

That group has root access already. The Docker API's socket file is the only source: pyswarmd sets its group from
`config.toml`, so a daemon that restarts after an edit of that file cannot come to a different result.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path


def copy_group_access(socket: Path, *, source: Path) -> None:
    """Give `socket`, if it exists, the group access of `source`: none if `source` is missing. Raises OSError."""
    with suppress(FileNotFoundError):  # its daemon is not running, and calls this when it starts
        # Compare again after a change, because pyswarmd may have changed `source` meanwhile.
        while _admitted_group(socket) != (group := _admitted_group(source)):
            socket.chmod(0o600)
            if group is not None:
                os.chown(socket, -1, group)
                socket.chmod(0o660)
            if _admitted_group(source) == group:
                return


def _admitted_group(socket: Path) -> int | None:
    try:
        status = socket.stat()
    except FileNotFoundError:
        return None
    return status.st_gid if status.st_mode & stat.S_IWGRP else None
