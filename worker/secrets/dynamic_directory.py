"""A directory whose files are added, replaced and removed in one atomic step, as in a Kubernetes projected volume.

    ..<n>/     the files
    ..data     a link to that directory; renaming another link over it is the atomic step
    <name>     a link to ..data/<name>

Links for new files are created before that step, and links for removed files are deleted after it. Meanwhile these
links dangle, so opening them fails as if they were absent. If a call is interrupted, the next call cleans up.
"""

import os
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

_DATA: Final = "..data"


def publish(directory: Path, contents: Mapping[str, bytes], write: Callable[[Path], None]) -> bool:
    """Make `directory` hold exactly `contents`, and return whether that changed it. `write` creates one file."""
    data = directory / _DATA
    version = data.readlink().name if is_published(directory) else "..0"
    names = {path.name for path in data.iterdir()} if is_published(directory) else set()
    _remove_except(directory, {_DATA, version, *names})
    unchanged = {name for name in names if (data / name).read_bytes() == contents.get(name)}
    if unchanged == names == contents.keys():
        return False
    staging = directory / f"..{int(version.removeprefix('..')) + 1}"
    staging.mkdir()
    staging.chmod(0o755)
    for name in contents:
        if name in unchanged:
            os.link(data / name, staging / name)
        else:
            write(staging / name)
        if name not in names:
            (directory / name).symlink_to(f"{_DATA}/{name}")
    link = directory / "..next"
    link.symlink_to(staging.name)
    link.replace(data)
    _remove_except(directory, {_DATA, staging.name, *contents})
    return True


def is_published(directory: Path) -> bool:
    return (directory / _DATA).is_symlink()


def _remove_except(directory: Path, names: set[str]) -> None:
    for path in [path for path in directory.iterdir() if path.name not in names]:
        if path.is_symlink():
            path.unlink()
        elif path.name.startswith(".."):  # anything else is a mount point
            shutil.rmtree(path)
