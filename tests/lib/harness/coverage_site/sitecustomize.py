"""Python imports this in the processes that tests start under `make coverage`: see ../coverage_plugin.py."""

import os
import signal
import sys

from coverage import Coverage


def _save_and_stop(coverage: Coverage) -> None:
    coverage.save()
    os.kill(os.getpid(), signal.SIGSTOP)


if (_coverage := Coverage.current()) is not None:
    signal.signal(signal.SIGRTMAX, lambda *_: _save_and_stop(_coverage))
    if "pyswarm.deploy.lab.fork_server_main" in sys.orig_argv:
        # Otherwise each command would store the lines of all imports again, which takes longer than most commands.
        os.register_at_fork(before=_coverage.save)
