"""Install this virtual environment, created from a clone or with pip, as the machine's node.

    VENV/bin/python -P -m pyswarm.deploy.package.link

It installs the commands and the units, as a package would, and the checks from `python_guard.py`. Run it again after
each upgrade of pyswarm. That restarts the daemons; containers keep running.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from pyswarm.common.interpreter import python_command
from pyswarm.deploy.package.python_guard import write_guard, write_launcher
from pyswarm.deploy.package.shell_scripts import HOME, SCRIPTS, script
from pyswarm.proto.errors import FailedPrecondition, SwarmError

_LIB_DIR = Path("/usr/local/lib/pyswarm")
"""Outside the venv, so that rebuilding the venv leaves no dangling command. Also set in `scripts/steps.sh`."""
_UNITS = Path(__file__).parents[1] / "systemd"
_PLAIN_PATH = re.compile(r"[\w./+@-]+")
_TIMEOUT_SECONDS = 900


def link(venv: Path) -> int:
    """Return the exit status of the installation script."""
    _check(venv)
    _pin_interpreter(venv)
    if _LIB_DIR.exists():
        shutil.rmtree(_LIB_DIR)
    (_LIB_DIR / "bin").mkdir(parents=True)
    for program in (venv / "bin").glob("pyswarm*"):
        write_launcher(_LIB_DIR / "bin" / program.name, program=program, home=venv, guard_directory=_LIB_DIR)
    write_guard(_LIB_DIR, home=venv, python_version=sysconfig.get_python_version())
    shutil.copy(SCRIPTS / "needrestart.conf", _LIB_DIR)
    shutil.copytree(_UNITS, _LIB_DIR / "systemd")
    return subprocess.run(["sh", "-c", script("link", home=venv)], check=False, timeout=_TIMEOUT_SECONDS).returncode


def _check(venv: Path) -> None:
    if os.geteuid() != 0:
        command = shlex.join(("sudo", *python_command("-m", "pyswarm.deploy.package.link")))
        raise FailedPrecondition("installing a node needs root", remedy=f"Run it again with sudo: `{command}`.")
    if (HOME / "share").exists():
        raise FailedPrecondition(
            f"a package of pyswarm is installed in {HOME}, so this virtual environment cannot be installed as the node",
            remedy="Upgrade the node the way it was installed: with a newer .deb, or with a newer tarball.",
        )
    if sys.prefix == sys.base_prefix or not (venv / "bin/pyswarmd").exists():
        raise FailedPrecondition(
            f"{venv} is not a virtual environment with pyswarm's commands",
            remedy="Create one with `python3 -I -m venv`, install pyswarm with its pip, and run this with its python.",
        )
    if not _PLAIN_PATH.fullmatch(str(venv)):
        raise FailedPrecondition(
            f"the path {str(venv)!r} has characters that apt's configuration cannot hold",
            remedy="Create the virtual environment in a path without spaces or quotes, such as /srv/pyswarm.",
        )


def _pin_interpreter(venv: Path) -> None:
    """Link the venv to the versioned interpreter: a distribution upgrade changes the target of /usr/bin/python3."""
    interpreter = Path(sys.executable).resolve()
    for file in list((venv / "bin").glob("python*")):
        if file.is_symlink() and file.readlink().is_absolute() and file.resolve() == interpreter:
            temporary = file.with_name(f".{file.name}.new")
            temporary.unlink(missing_ok=True)
            temporary.symlink_to(interpreter)
            temporary.replace(file)


def main() -> None:
    argparse.ArgumentParser(description="Make this virtual environment the machine's node.").parse_args()
    os.umask(0o022)
    try:
        sys.exit(link(Path(sys.prefix)))
    except (SwarmError, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"pyswarm: {error}")


if __name__ == "__main__":
    main()
