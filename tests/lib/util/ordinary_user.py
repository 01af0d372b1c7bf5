"""Run commands as a temporary unprivileged user, with or without subordinate ids.

The user and the id grant are in files that are mounted over the machine's, in a separate mount namespace for each
command. So are paths to this repository and to its Python, which may be in root's home.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lib.source_checks.source import ROOT

UID = 47110
FIRST_SUBID, SUBIDS = 700_000, 65_536
_NAME = "pyswarm-ordinary"
_SCRIPT = """set -e
folder=$1 cgroup=$2; shift 2
mount -t overlay -o ro,lowerdir=$folder/etc:/etc etc /etc
{open_ways}
if [ -n "$cgroup" ]; then echo 0 > $cgroup/cgroup.procs; fi
exec setpriv --reuid {uid} --regid {uid} --clear-groups --inh-caps=-all -- "$@"
"""


@dataclass(frozen=True)
class OrdinaryUser:
    """`folder` is the user's own."""

    folder: Path
    _about: Path
    uid: int = UID

    def prefix(self, *, cgroup: Path | None = None) -> Sequence[str]:
        """Return the words that run a command as the user, begun in a cgroup of v2."""
        return ("unshare", "--mount", "sh", str(self._about / "script"), str(self._about), str(cgroup or ""))

    def grant(self, count: int) -> None:
        """Grant so many subordinate ids; 0: none."""
        for name in ("subuid", "subgid"):
            (self._about / "etc" / name).write_text(f"{_NAME}:{FIRST_SUBID}:{count}\n" if count else "")

    def own(self, path: Path) -> None:
        """Give the user a file, or a directory and everything in it."""
        for found in (path, *path.rglob("*")):
            os.chown(found, self.uid, self.uid, follow_symlinks=False)


@contextmanager
def ordinary_user(uid: int = UID) -> Iterator[OrdinaryUser]:
    # Not pytest's directory: that is for root alone.
    top = Path(tempfile.mkdtemp(prefix="pyswarm-user-"))
    top.chmod(0o755)
    try:
        about, folder = top / "about", top / "own"
        (about / "etc").mkdir(parents=True)
        folder.mkdir()
        user = OrdinaryUser(folder, about, uid)
        user.own(folder)
        user.grant(SUBIDS)
        machine = Path("/etc/passwd").read_text()
        (about / "etc/passwd").write_text(f"{machine}{_NAME}:x:{uid}:{uid}::{folder}:/bin/sh\n")
        (about / "script").write_text(_SCRIPT.format(uid=uid, open_ways=_open_ways(about)))
        yield user
    finally:
        shutil.rmtree(top)


def _open_ways(about: Path) -> str:
    """Return commands that replace each directory that shuts the user out by a copy that shows only the way."""
    binds, covers = [], {}
    for needed in (Path(os.path.realpath(sys.base_prefix)), ROOT):
        shut = next((folder for folder in reversed(needed.parents) if not folder.stat().st_mode & 0o001), None)
        if shut is not None:
            Path(f"{about}/ways{needed}").mkdir(parents=True)
            binds.append(f"mount --bind {needed} {about}/ways{needed}")
            covers[shut] = f"mount --rbind {about}/ways{shut} {shut}"
    return "\n".join([*binds, *covers.values()])
