"""Run a command on a kernel of its own: user-mode Linux, on this machine's file tree, with nothing but cgroup v2.

The tree is shared; what is written outside /tmp and /run is written on this machine. Boots in two seconds. The
kernel is 6.1 on one processor and slow at system calls: for what holds, never for how fast.
"""

import asyncio
import os
import shlex
from dataclasses import dataclass
from pathlib import Path

from lib.harness.declared_programs import LINKS_VARIABLE
from lib.vm.uml_kernel import MODULES, registers_library

_STATUS = "exit status of the command:"
_MEMORY = "768M"
_MODULE_NAMES = ("overlay", "nfnetlink", "nf_tables")
"""In the order of loading. The check for leaks lists the tables of nftables."""


@dataclass(frozen=True)
class UmlResult:
    status: int
    output: str


def _init(command: list[str], directory: Path) -> str:
    """Return the script that is the guest's first process."""
    modules = " ".join(str(file) for name in _MODULE_NAMES for file in MODULES.rglob(f"{name}.ko"))
    tree = shlex.quote(str(directory))
    return f"""#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root PYTHONDONTWRITEBYTECODE=1 {LINKS_VARIABLE}=
mount -t proc proc /proc; mount -t sysfs sys /sys
mkdir -p /dev/shm /dev/pts; mount -t tmpfs tmpfs /dev/shm; mount -t devpts devpts /dev/pts
mkdir /dev/shm/tree; mount --bind {tree} /dev/shm/tree
for folder in /tmp /run; do mount -t tmpfs tmpfs $folder; done
mkdir -p {tree}; mount --move /dev/shm/tree {tree} # it may lie in what has just been covered
mount -t cgroup2 none /sys/fs/cgroup
for module in {modules}; do /bin/busybox insmod $module; done
ip link set lo up
cd {tree}
{shlex.join(command)} < /dev/null 2>&1
echo "{_STATUS} $?"
/bin/busybox poweroff -f
"""


async def run(command: list[str], *, directory: Path, scratch: Path, timeout_seconds: float) -> UmlResult:
    """Boot, run `command` in `directory`, halt. `scratch` is looked at before /tmp and /run are covered."""
    library, script = registers_library(scratch), scratch / "init"
    script.write_text(_init(command, directory))
    script.chmod(0o755)
    kernel = await asyncio.create_subprocess_exec(
        "linux.uml", "rootfstype=hostfs", "rootflags=/", "rw", f"mem={_MEMORY}", f"init={script}",
        "con=null", "con0=null,fd:1", "quiet", f"uml_dir={scratch}",
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
        env={"PATH": os.environ["PATH"], "HOME": str(scratch), "TMPDIR": str(scratch), "LD_PRELOAD": str(library)},
        start_new_session=True,
    )  # fmt: skip
    try:
        async with asyncio.timeout(timeout_seconds):
            raw_output, _ = await kernel.communicate()
    finally:
        if kernel.returncode is None:
            os.killpg(kernel.pid, 9)
            await kernel.wait()
    output = raw_output.decode(errors="replace")
    _, found, status = output.rpartition(_STATUS)
    return UmlResult(int(status.split()[0]) if found else -1, output)
