"""The layout of a task's directory on its node, which the agent creates and the runtime mounts from (pure).

    <task directory>/
        <name>/_data/     a task volume; for one in memory, <name> is the mount point of its tmpfs
        _shm/_data/       the /dev/shm of a task with several containers
        .fs-group/<name>  exists once `fs_group` has been applied to that named volume for this task
        .initialized      or .retained: the next task may take it over (worker/volumes/task_volumes.py)

After a reboot the tmpfs and its `_data` are gone, so data meant for memory is never written to disk.
"""

import re
from typing import Final

from pyswarm.proto.errors import InvalidArgument

SHARED_MEMORY: Final = "_shm"
FS_GROUP_MARKS: Final = ".fs-group"

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")


def task_volume_path(task_directory: str, name: str) -> str:
    """Return the directory that containers mount as the task volume `name`. Raises InvalidArgument."""
    if name != SHARED_MEMORY and not _NAME.fullmatch(name):
        raise InvalidArgument(
            f'invalid task volume name "{name}"',
            remedy="Use letters, digits, `_`, `.` or `-`, starting with a letter or digit.",
        )
    return f"{task_directory}/{name}/_data"
