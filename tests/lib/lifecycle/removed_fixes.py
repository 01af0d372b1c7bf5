"""Copy the sources for a run, with a known fault put back if asked: that shows that the run would find it."""

import shutil
from pathlib import Path

from lib.labs.release import REPOSITORY, importable

REMOVED_FIXES = {
    # An update to a program that listens on loopback succeeds.
    "served-ports": (("worker/agent/tasks/controller.py", "await self._listeners.begin(group)", "pass"),),
    # A second backup on one day deletes the first.
    "recent-backups": (
        ("common/restic/retention.py", "48 * 3600", "0"),
        (
            "manager/features/volumes/jobs.py",
            "if is_scheduled and record is not None and record.policy.target == target.id:",
            "if record is not None and operation.kind is OperationKind.BACKUP:",
        ),
    ),
    # A task whose `local` volume has vanished starts with an empty one.
    "lost-volumes": (
        ("manager/core/dispatcher/required_volumes.py", "in locations_on(snapshot, node_id) if", "in () if"),
    ),
    # The advice after a lost node leaves out the copy of the last move.
    "newest-copy": (("manager/core/volumes/data_sources.py", ", *_copy_sources(snapshot, volume)]", "]"),),
}
"""By name: the files to change, each with a text and its replacement."""


def copy_of_sources(directory: Path, *, without_fix: str = "") -> Path:
    """Return an entry for PYTHONPATH. Hosts that boot during a long run do not see later edits."""
    copy = Path(shutil.copytree(importable(REPOSITORY, directory / "links"), directory / "copy"))
    for path, text, replacement in REMOVED_FIXES[without_fix] if without_fix else ():
        file = copy / "pyswarm" / path
        assert text in file.read_text(), f"{path} has changed: update {__name__}"
        file.write_text(file.read_text().replace(text, replacement))
    return copy
