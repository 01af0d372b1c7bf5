"""Run a command that executes arm64 programs, such as mmdebstrap, on an amd64 host with qemu-user.

The binfmt_misc handler is registered in a user namespace of the command's own, so it is gone when the command ends,
also after a crash, and no other process sees it. That needs Linux 6.7.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path

_ELF_MAGIC = r"\x7fELF\x02\x01\x01" + r"\x00" * 9 + r"\x02\x00\xb7\x00"
_ELF_MASK = r"\xff" * 7 + r"\x00" + r"\xff" * 8 + r"\xfe\xff\xff\xff"
_IDENTITY_MAP = "0 0 65536\n"
_WAIT_FOR_ID_MAPS = 'echo; read -r _; exec "$@"'
"""The shell has no capabilities in the new namespace. A program that it executes once root is mapped has all."""
_REGISTER = """\
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc || {
    echo 'cannot mount binfmt_misc in a user namespace: use a host with Linux 6.7 or later' >&2; exit 1; }
printf %s "$0" > /proc/sys/fs/binfmt_misc/register
QEMU_CPU=cortex-a72 exec "$@"
"""


def run_with_arm64_emulation(command: Sequence[str], *, emulator: Path) -> subprocess.CompletedProcess[str]:
    """Return its result, with both output streams in `stderr`. `emulator` is a static qemu-aarch64. Needs root."""
    # Flag F opens the emulator at once, so that it also works in a chroot.
    handler = f":qemu-aarch64:M::{_ELF_MAGIC}:{_ELF_MASK}:{emulator}:FP"
    in_namespace = ["unshare", "--user", "--mount", "sh", "-c", _WAIT_FOR_ID_MAPS, "sh"]
    with subprocess.Popen(
        [*in_namespace, "sh", "-ec", _REGISTER, handler, *command],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    ) as process:  # fmt: skip
        assert process.stdout is not None
        if (first_line := process.stdout.readline()) != "\n":
            raise RuntimeError(f"cannot create a user namespace: {first_line}")
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{process.pid}/{name}").write_text(_IDENTITY_MAP)
        output, _ = process.communicate("\n")
    return subprocess.CompletedProcess(command, process.returncode, "", output)
