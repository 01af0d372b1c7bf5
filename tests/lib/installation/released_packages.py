"""The Debian packages and tarballs of earlier releases, built from the repository's history by their own code."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from lib.labs import release
from lib.util.cache import cached

from pyswarm.deploy.package.bundle.targets import host_architecture

SYSTEM_PYTHON_RELEASES = ("f4c4e27c", "6106a13d", "1ea9e419")
"""These run on the system's Python, and are built for Debian 12's. Later ones contain their own."""
RELEASES = (*SYSTEM_PYTHON_RELEASES, "5497112b", release.LAST_RELEASE)
"""The containers of earlier releases do not outlast an upgrade."""
PYTHON = Path("/usr/bin/python3.11")


def released_packages(commit: str) -> Path:
    """Return a cached folder with the release's `make package` output. The first call takes minutes, and needs PyPI."""
    release.require_commit(commit)
    return cached(f"packages-{commit}", (commit, os.uname().machine), lambda folder: _build(commit, folder))


def _build(commit: str, out: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pyswarm-release-") as directory:
        sources = Path(directory, "sources")
        sources.mkdir()
        archive = subprocess.check_output(["git", "-C", release.REPOSITORY, "archive", commit])
        subprocess.run(["tar", "-xf", "-", "-C", sources], input=archive, check=True)
        environment = os.environ | {"PYTHONPATH": str(release.importable(sources, Path(directory, "importable")))}
        target = [PYTHON] if commit in SYSTEM_PYTHON_RELEASES else ["--arch", host_architecture().name]
        for step in (["proto/generate.py"], ["-m", "pyswarm.deploy.package", "--out", out, *target]):
            subprocess.run([sys.executable, *step], cwd=sources, env=environment, check=True)
