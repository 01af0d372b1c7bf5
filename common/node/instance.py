"""Duplicate node detection: an instance id that distinguishes this machine from a clone of its disk.

The id, and the marker that the managers refused this machine as a clone, are stored in the run directory and last for
one boot. The worker writes them; the manager daemon and the CLI read the marker. The leader's side is
manager/core/dispatcher/duplicates.py.
"""

import hashlib
import os
import sys
from pathlib import Path
from typing import Final

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.node.node_record import read_node_record
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.paths import NodePaths

if sys.platform == "win32":
    import winreg

log = get_logger(__name__)

DUPLICATE_REMEDY: Final = (
    "On the copy, run `pyswarm leave --force` and join it as a new node; the original is not affected. "
    "If the copy is to replace the original, switch the original off and reboot the copy."
)

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class Instance:
    """Identifies this machine for one boot, or for one process if the run directory is not writable."""

    def __init__(self, paths: NodePaths) -> None:
        self._paths = paths
        self._file = paths.run / "instance"
        self.id = self._read_id() or self._new_id()
        self.is_refused = is_refused_as_duplicate(paths)

    def mark_refused(self) -> None:
        """Record that the managers refused this machine because another one runs as this node."""
        if not self.is_refused:
            self.is_refused = True
            # A snapshot of a running virtual machine has the original's id.
            self.id = self._new_id()
            _write(_refusal_file(self._paths), _membership(self._paths))

    def mark_accepted(self) -> None:
        if self.is_refused:
            self.is_refused = False
            _write(_refusal_file(self._paths), "")

    def _new_id(self) -> str:
        token = os.urandom(16).hex()
        is_written = _write(self._file, f"{boot_id()}{token}\n")
        return self._read_id() if is_written else token

    def _read_id(self) -> str:
        try:
            content, stat = self._file.read_bytes(), self._file.stat()
        except FileNotFoundError:
            return ""
        if not content.startswith(boot_id().encode()):
            return ""
        # Nodes in containers share a boot id, and their run directory may be copied with the disk. A copy of the file
        # has another inode or change time.
        return hashlib.sha256(b"%s %d %d" % (content, stat.st_ino, stat.st_ctime_ns)).hexdigest()[:32]


def is_refused_as_duplicate(paths: NodePaths) -> bool:
    """Return whether the managers have refused this machine during its current boot and cluster membership."""
    try:
        refused = _refusal_file(paths).read_text(errors="replace")
    except FileNotFoundError:
        return False
    return refused == _membership(paths)


def check_not_duplicate(paths: NodePaths) -> None:
    """Raise PermissionDenied on a machine that the managers have refused as a copy of another."""
    if is_refused_as_duplicate(paths):
        raise PermissionDenied(
            "duplicate node identity: this machine runs a copy of another node's disk", remedy=DUPLICATE_REMEDY
        )


def _refusal_file(paths: NodePaths) -> Path:
    return paths.run / "duplicate"


def _membership(paths: NodePaths) -> str:
    """Return a value that identifies this boot and cluster membership.

    It changes with a reboot, a new join or `init --force-new-cluster` (a new Raft id), each of which clears a refusal.
    """
    node = read_node_record(paths.node_file)
    return boot_id() + (f"{node.node_id} {node.raft_id}\n" if node is not None else "")


def boot_id() -> str:
    """Return a line that changes with each boot."""
    if sys.platform == "win32":
        # Windows builds the volatile hive HARDWARE at each boot. This is when it wrote the key, in units of 100 ns.
        with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, r"HARDWARE\DESCRIPTION") as key:
            return f"{winreg.QueryInfoKey(key)[2]}\n"
    return _BOOT_ID.read_text()


def _write(file: Path, text: str) -> bool:
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        atomic_write(file, text, sync=Sync.NONE)
    except OSError as error:
        log.warning("failed to write to the run directory", file=str(file), reason=str(error))
        return False
    return True
