"""Run a script on a copy of this machine whose file changes stay in memory."""

import shlex
import subprocess
from pathlib import Path

_MAKE = """
mount -t tmpfs machine-copy {at}
mkdir {at}/changes {at}/work {at}/root
mount -t overlay -o lowerdir=/,upperdir={at}/changes,workdir={at}/work overlay {at}/root
for place in proc dev sys; do mount --rbind /$place {at}/root/$place; done
mkdir -p {at}/root/{shown}
mount --rbind {shown} {at}/root/{shown}
exec chroot {at}/root /usr/bin/env PATH=/usr/sbin:/usr/bin:/sbin:/bin bash -euc {script}
"""


def on_copy(script: str, *, at: Path, shown: Path) -> subprocess.CompletedProcess[str]:
    """Run a shell script on a copy of this machine, mounted at `at` meanwhile; it sees the folder `shown` too."""
    text = _MAKE.format(at=at, shown=shown, script=shlex.quote(script))
    command = ["unshare", "--mount", "--propagation", "private", "bash", "-euc", text]
    return subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL)
