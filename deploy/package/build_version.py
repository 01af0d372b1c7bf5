"""Compute the version of a source tree: a full or shallow clone, a git archive, or an sdist.

   0.2.0                                the commit has the tag v0.2.0
   0.2.0.dev20261225224851+gbd051593    CHANGELOG.md begins with a 0.2.0 that is not released yet
   0.2.0+20270107091500.g3c1f09ab       CHANGELOG.md begins with the released 0.2.0, and the commit has no tag

Builds are ordered by commit time rather than by commits since a tag, which a shallow clone or an archive cannot count.
This runs before anything is installed, so it imports only the standard library. `proto/generate.py` stores the result.
"""

import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

_FORMAT = "%H %ct %D"
"""The `git log` format. `.git_archival.txt` contains the same placeholders, which `git archive` fills in."""
_COMMIT = re.compile(r"([0-9a-f]{40,64}) (\d+) ?(.*)")
_TAG = re.compile(r"tag: v(\d+\.\d+\.\d+)(?:,|$)")
_HEADING = re.compile(r"^## (\d+\.\d+\.\d+)(.*)$", re.MULTILINE)
_NOT_RELEASED = "not released"
_GIT_SECONDS = 60


class Commit(NamedTuple):
    id: str
    timestamp: int
    release: str = ""
    """The version in its tag, if it has one."""
    is_dirty: bool = False
    """Whether the working tree has uncommitted changes."""


def version_of_tree(root: Path) -> str:
    """Return the version of the sources in `root`. Raises ValueError if the changelog names no release."""
    commit = _clone_commit(root) or _archive_commit(root)
    if commit is None and (root / "PKG-INFO").exists():
        return (root / "PKG-INFO").read_text(encoding="utf-8").partition("\nVersion: ")[2].partition("\n")[0]
    return version_of((root / "CHANGELOG.md").read_text(encoding="utf-8"), commit)


def version_of(changelog: str, commit: Commit | None) -> str:
    """Return a PEP 440 version. A later commit gets a higher version."""
    if commit is not None and commit.release:
        return commit.release + ("+changed" if commit.is_dirty else "")
    heading = _HEADING.search(changelog)
    if heading is None:
        raise ValueError(f"CHANGELOG.md names no release. Give it a heading such as `## 1.2.3 ({_NOT_RELEASED} yet)`.")
    timestamp, revision = "0", "unknown"
    if commit is not None:
        timestamp = datetime.fromtimestamp(commit.timestamp, UTC).strftime("%Y%m%d%H%M%S")
        revision = f"g{commit.id[:8]}" + (".changed" if commit.is_dirty else "")
    suffix = f".dev{timestamp}+{revision}" if _NOT_RELEASED in heading[2] else f"+{timestamp}.{revision}"
    return heading[1] + suffix


def _clone_commit(root: Path) -> Commit | None:
    # Ignore the commit of another project's clone that these sources were unpacked into.
    if not (root / ".git").exists():
        return None
    try:
        output = _git(root, "log", "-1", "--no-show-signature", "--decorate=short", f"--format={_FORMAT}")
        return _commit_in(output, is_dirty=bool(_git(root, "status", "--porcelain", "--untracked-files=no")))
    except (OSError, subprocess.SubprocessError) as error:
        print(f"failed to get the commit from git, so the version will not include it: {error}", file=sys.stderr)
        return None


def _git(root: Path, *arguments: str) -> str:
    command = ["git", "--no-optional-locks", "-C", str(root), *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=_GIT_SECONDS).stdout


def _archive_commit(root: Path) -> Commit | None:
    file = root / ".git_archival.txt"
    return _commit_in(file.read_text(encoding="utf-8"), is_dirty=False) if file.exists() else None


def _commit_in(text: str, *, is_dirty: bool) -> Commit | None:
    if (match := _COMMIT.match(text)) is None:
        return None
    tag = _TAG.search(match[3])
    return Commit(match[1], int(match[2]), tag[1] if tag else "", is_dirty)
