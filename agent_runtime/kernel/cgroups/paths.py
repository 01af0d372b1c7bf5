"""The cgroup paths of containers that cannot be below the common parent cgroup.

The common parent allows only the default devices, which saves writing device rules at each start. A container with
extra devices or a custom parent is elsewhere. A symlink with its name records the path for the next daemon.
"""

import os
import threading
from pathlib import Path


class CgroupPaths:
    """Paths relative to a hierarchy's root, by container. Without a `folder` they are only held in memory."""

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self.known: dict[str, str] = {}
        self.lock = threading.Lock()
        """Held while shared parent directories are created or removed."""
        if folder is not None and folder.is_dir():
            self.known.update({link.name: os.readlink(link) for link in folder.iterdir()})

    def put(self, name: str, place: str) -> None:
        """Record a path, before the cgroup is created. Raises OSError."""
        self.forget(name)
        if self._folder is not None:
            self._folder.mkdir(parents=True, exist_ok=True)
            (self._folder / name).symlink_to(place)
        self.known[name] = place

    def forget(self, name: str) -> None:
        if self.known.pop(name, None) is not None and self._folder is not None:
            (self._folder / name).unlink(missing_ok=True)
