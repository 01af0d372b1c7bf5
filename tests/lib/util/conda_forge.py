"""Install programs that Debian lacks from conda-forge, into a folder of the checkout."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from lib.util.locks import creating


def install_packages(prefix: Path, packages: Sequence[str]) -> bool:
    """Install `packages`, each as NAME=VERSION, and return whether they are there. CI must not go without them."""
    with creating(prefix):
        return _install(prefix, packages)


def _install(prefix: Path, packages: Sequence[str]) -> bool:
    if all(any(prefix.glob(f"conda-meta/{package.replace('=', '-')}-*.json")) for package in packages):
        return True
    if shutil.which("micromamba"):
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix), "-c", "conda-forge"]
        subprocess.run([*create, *packages], check=True)
        return True
    if os.environ.get("CI"):
        raise SystemExit(f"micromamba is missing, which installs {', '.join(packages)}")
    print(f"left out, as micromamba is missing: {', '.join(packages)}")
    return False
