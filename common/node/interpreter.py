"""Check that this Python build has the system calls that a node needs. Clients do not need them."""

import os
import signal
import sys

from pyswarm.proto.errors import FailedPrecondition

_REQUIRED_FUNCTIONS = ((os, "pidfd_open"), (os, "memfd_create"), (signal, "pidfd_send_signal"))
"""Python omits these when it is built against old Linux headers, as conda's Python is."""


def check_interpreter() -> None:
    if missing := [f"{module.__name__}.{name}" for module, name in _REQUIRED_FUNCTIONS if not hasattr(module, name)]:
        raise FailedPrecondition(
            f"{sys.executable} was built without {', '.join(missing)}, so it cannot run containers",
            remedy="Install pyswarm with the distribution's own Python, or from its Debian package or tarball.",
        )
