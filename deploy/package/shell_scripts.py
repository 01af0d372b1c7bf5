"""Assemble the install and removal scripts in `scripts/`, which run on the target machine."""

import shlex
import shutil
from pathlib import Path

from pyswarm.common.upgrade_paths import PREVIOUS_RELEASE, unsupported_upgrade

HOME = Path("/opt/pyswarm")
SCRIPTS = Path(__file__).with_name("scripts")
HOOK_FILES = {
    "apt.conf": Path("/etc/apt/apt.conf.d/50pyswarm"),
    "needrestart.conf": Path("/etc/needrestart/conf.d/pyswarm.conf"),
}
"""Where the settings from `write_hooks` are installed. Also set in `scripts/steps.sh`."""


def write_hooks(share: Path) -> None:
    """Write the files that keep apt from removing a package's node, and needrestart from restarting it."""
    write_program(share / "check-removal", script("check-removal"))
    for name in HOOK_FILES:
        shutil.copyfile(SCRIPTS / name, share / name)


def script(name: str, *, home: Path = HOME) -> str:
    """Return a self-contained script: dpkg runs some scripts while the package's files are not installed."""
    steps, body = ((SCRIPTS / f"{part}.sh").read_text() for part in ("steps", name))
    refusal = unsupported_upgrade("a node of the running cluster")
    variables = {
        "home": str(home),
        "previous_release": "{}.{}".format(*PREVIOUS_RELEASE),
        "too_old": f"{refusal.message}. {refusal.remedy}",
    }
    assignments = "".join(f"{variable}={shlex.quote(value)}\n" for variable, value in variables.items())
    return f"#!/bin/sh\nset -eu\n{assignments}\n{steps}\n{body}"


def write_program(file: Path, text: str) -> None:
    file.write_text(text)
    file.chmod(0o755)
