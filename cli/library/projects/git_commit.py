"""Find the git commit that a deploy is made from, for the stack's history."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

_SECONDS_MAX: Final = 10.0
_COMMIT_HEADER: Final = "# branch.oid "


def commit_of(folder: str) -> str:
    """Return the commit, with "-dirty" if tracked files have changed. It is "" where git cannot name one."""
    directory = Path(os.path.abspath(folder))
    git = shutil.which("git")
    if git is None or not any((parent / ".git").exists() for parent in (directory, *directory.parents)):
        return ""

    # The repository's settings must not start a file monitor, and its index is not ours to rewrite.
    command = [git, "-c", "core.fsmonitor=false", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "-uno"]
    try:
        status = subprocess.run(
            command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, timeout=_SECONDS_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        return ""

    lines = status.stdout.decode(errors="replace").splitlines()
    commit = next((line.removeprefix(_COMMIT_HEADER) for line in lines if line.startswith(_COMMIT_HEADER)), "")
    if not commit.isalnum():  # "(initial)" before the first commit
        return ""
    return f"{commit}-dirty" if any(not line.startswith("#") for line in lines) else commit
