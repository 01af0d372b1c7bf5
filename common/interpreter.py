"""Start Python so that it never imports from the working directory.

`python -m` and `python -c` put that directory first on `sys.path`, where a user's `calendar.py` would replace the
standard library's and run with the privileges of our process.
"""

import os
import sys
from typing import Final

from pyswarm.common import CIPHER_SUITES_VARIABLE, IS_ROOT_IN_USERS_INSTALLATION

DAEMON_VARIABLES: Final = {"PYTHONSAFEPATH": "1"}
"""The equivalent of -P, for `daemon_command`."""

SCRIPT_OPTIONS: Final = ("-B",) if IS_ROOT_IN_USERS_INSTALLATION else ()
"""For a script that may not call `set_up_process`: its bytecode would stay root's. See bytecode_owner.py."""


def python_command(*arguments: str | os.PathLike[str], needs_pythonpath: bool = False) -> list[str]:
    """Return the command line that runs this interpreter with `arguments`.

    If this process ignores PYTHONPATH, as a package's commands do, so does the new one: the user's value may include
    the working directory. A caller that has set the variable itself passes `needs_pythonpath`.
    """
    ignores_environment = sys.flags.ignore_environment and not needs_pythonpath
    options = ["-E", "-P"] if ignores_environment else ["-P"]
    if "-m" not in arguments[:1]:
        options += SCRIPT_OPTIONS
    return [sys.executable, *options, *(os.fspath(argument) for argument in arguments)]


def daemon_command(*arguments: str) -> list[str]:
    """Return the command line of a daemon of pyswarmd. Its environment must include `DAEMON_VARIABLES`.

    It has no -P, because pyswarmd finds a daemon without a pid file by its exact arguments.
    """
    return [sys.executable, *arguments]


def unset_daemon_variables() -> None:
    """Keep them from the operator's programs, such as a credential helper, which may import from their own folder, or
    use gRPC. Call it after gRPC is imported.
    """
    for name in (*DAEMON_VARIABLES, CIPHER_SUITES_VARIABLE):
        os.environ.pop(name, None)
