"""Where a Windows node keeps its files. Below the root directory, the layout is that of a Linux node."""

import os
import sys
from pathlib import Path

from pyswarm.proto.paths import NodePaths


def node_paths() -> NodePaths:
    return NodePaths(Path(os.environ["PROGRAMDATA"], "pyswarm"))


def log_file(paths: NodePaths) -> Path:
    return paths.logs / "agent.log"


def program_directory() -> Path:
    """Return the directory that the archive was unpacked to."""
    return Path(sys.executable).resolve().parents[1]
