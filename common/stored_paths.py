"""Check for stored files without mistaking a failed disk for an empty one.

`Path.glob` (since Python 3.13) and `Path.exists`, `is_dir` and `is_file` (since 3.14) report any error as "not there".
A caller that then starts empty, or deletes what looks unused, would lose data. These functions raise OSError instead.
"""

import errno
import os
import stat
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    return _mode(path) is not None


def is_directory(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_regular_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def list_matching(directory: Path, pattern: str) -> list[Path]:
    """Return the entries whose names match a shell pattern, in no order; none if the directory does not exist."""
    try:
        names = os.listdir(directory)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return []
    return [directory / name for name in names if fnmatchcase(name, pattern)]


def remove_oldest_files(directory: Path, *, keep: int) -> None:
    """Delete all but the `keep` newest files, once there are more than twice as many: most calls then only count."""
    if len(files := list_matching(directory, "*")) > 2 * keep:
        with suppress(FileNotFoundError):  # a concurrent caller is deleting them
            for file in sorted(files, key=os.path.getmtime)[:-keep]:
                file.unlink()


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return None
    except ValueError:  # no file has a NUL in its name
        return None
