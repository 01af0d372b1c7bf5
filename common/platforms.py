"""Refuse work that needs a Linux node when the client runs on macOS or Windows.

Modules that the CLI imports must load on all three systems, so they import Linux-only modules inside the functions that
use them. tests/cli/test_other_platforms.py checks that.
"""

import sys
from typing import Final

from pyswarm.proto.errors import FailedPrecondition

IS_LINUX: Final = sys.platform == "linux"
IS_WINDOWS: Final = sys.platform == "win32"


def require_linux() -> None:
    """Raises FailedPrecondition."""
    if not IS_LINUX:
        raise FailedPrecondition(
            f"this command needs a Linux node, and this machine runs {system_name()}",
            remedy="Run it on a node. To manage a cluster from here, see `pyswarm context create --help`.",
        )


def system_name() -> str:
    return {"linux": "Linux", "darwin": "macOS", "win32": "Windows"}.get(sys.platform, sys.platform)
