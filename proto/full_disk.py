"""Find out whether a disk of this node is full.

A daemon that ends for it cannot say so: its log is on that disk as a rule. So whoever misses the daemon looks here.
"""

import os
from pathlib import Path

from pyswarm.proto.errors import MAKE_ROOM, ResourceExhausted
from pyswarm.proto.paths import NodePaths

MIB = 1024 * 1024
STATE_MIB_MIN = 20
"""A manager sets 16 MiB aside for each segment of its journal, and begins one whenever it starts."""


def full_disk(paths: NodePaths) -> ResourceExhausted | None:
    """Return what to tell people when there is no room for the node's state, its logs or its sockets."""
    for folder, least_mib in ((paths.state, STATE_MIB_MIN), (paths.logs, 1), (paths.run, 1)):
        if lack := _lack_at(folder, least_mib):
            return ResourceExhausted(f"the disk of {folder} is full: {lack}", remedy=MAKE_ROOM)
    return None


def _lack_at(folder: Path, least_mib: int) -> str:
    try:
        found = os.statvfs(folder)
    except OSError:
        return ""  # the machine is no node yet, or this user may not look
    # The blocks that are reserved for root count: the daemons are root's. Some file systems count no inodes.
    if found.f_blocks and found.f_bfree * found.f_frsize < least_mib * MIB:
        return f"less than {least_mib} MiB is left"
    return "no inodes are left" if found.f_files and not found.f_ffree else ""
