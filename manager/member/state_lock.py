"""Exclusive lock on a manager's state, held by its daemon or by a one-shot command that modifies it.

Opening a journal truncates what looks like a torn write, so a second process could cut off entries that the first has
just written. A killed pyswarmd leaves its one-shot command running, and the next pyswarmd would start the manager
alongside it.

The lock file is stored with the state, because two machines or containers that share a volume have separate /run
directories.
"""

from pyswarm.common.node import lock_file
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths


def lock_state(paths: NodePaths) -> None:
    """Lock this manager's state until the process exits. Raises FailedPrecondition if another process has the lock."""
    if not lock_file.try_lock(paths.state / "manager-state.lock"):
        raise FailedPrecondition(
            f"another process is using the manager's state in {paths.manager}",
            remedy="Wait until it has ended. A manager that was started by hand must be stopped first.",
        )
