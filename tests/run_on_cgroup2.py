"""Run a command on a kernel with cgroup v2 alone: this machine's if it is one, and otherwise user-mode Linux.

    python tests/run_on_cgroup2.py COMMAND…

The guest sees this machine's files through an overlay, so that only the checkout's `build` folder keeps what it
writes. It has no link to the outside. The exit status is the command's.

Keep each process in the guest below about 250 MB. Each of its pages may need a mapping on this machine, and beyond
vm.max_map_count it hangs or crashes.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from lib.labs.lab_janitor import guarded_folder
from lib.vm.uml_build import complete_kernel

from pyswarm.agent_runtime.kernel.cgroups import layout

_MEMORY_BYTES = 3 << 30
_DISK_BYTES = 64 << 30
"""The file is sparse."""
_IMPOSSIBLE_TESTS = (
    # User-mode Linux runs no 32-bit programs.
    "tests/agent_runtime/container/test_what_programs_expect.py::test_programs_of_32_bits_run",
    # `ps -ef` fails there: "Unable to get system boot time".
    "tests/agent_runtime/oci/test_drivers.py::test_an_engine_drives_a_container_through_its_lifecycle[docker]",
    "tests/agent_runtime/oci/test_oci_lifecycle.py::test_limits_can_be_changed_and_usage_seen",
    # It would start a guest in the guest.
    "tests/agent_runtime/test_on_cgroup_v2.py",
)
_PYTEST_SETTINGS = {
    "PYTEST_ADDOPTS": shlex.join(f"--deselect={test}" for test in _IMPOSSIBLE_TESTS),
    "PYTEST_TIMEOUT": "480",  # four times the usual limit, because programs start four times more slowly
}

_INIT = """#!/bin/sh
set -e
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc
mount -t tmpfs tmpfs /run
mkdir /run/disk /run/root
mount -o noatime,discard,nobarrier /dev/ubda /run/disk
cd /run/disk
mkdir -m 1777 tmp var-tmp
mkdir upper work
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay /run/root
cd /run/root
# Containers need a real file system below their overlays. The checkout may lie in one of these folders.
mount --bind .{checkout} mnt
mount --bind /run/disk/tmp tmp
mount --bind /run/disk/var-tmp var/tmp
mkdir -p .{checkout}
mount --move mnt .{checkout}
mount -t hostfs -o {checkout}/build none .{checkout}/build
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 -o nsdelegate cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t devtmpfs devtmpfs dev
mkdir -p dev/shm dev/pts run/lock
mount -t tmpfs tmpfs dev/shm
mount -t devpts -o ptmxmode=666 devpts dev/pts
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr
mount -t hostfs -o {scratch} none mnt
pivot_root . media
umount --lazy /media
ip link set lo up
hostname guest
ulimit -H -n 524288
stty -opost
cd {checkout}
set +e
{{ {command} < /dev/null 2>&1; echo $? > /mnt/status; }} | cat
sync
busybox poweroff -f
"""


def main() -> int:
    command = sys.argv[1:]
    if layout.detect().version == "v2":
        os.execvp(command[0], command)
    if os.uname().machine != "x86_64":
        sys.exit("This machine has cgroup v1, and user-mode Linux needs x86-64. Boot with cgroup_no_v1=all instead.")
    with guarded_folder() as scratch:
        return _run_in_guest(command, scratch)


def _run_in_guest(command: list[str], scratch: Path) -> int:
    kernel, disk, init, status = complete_kernel(), scratch / "disk", scratch / "init", scratch / "status"
    with disk.open("wb") as file:
        file.truncate(_DISK_BYTES)
    # With a journal: without one, ext4 takes a minute to create a few thousand files after as many were deleted.
    subprocess.run(["mkfs.ext4", "-q", disk], check=True)
    environment = [f"{name}={value}" for name, value in (_PYTEST_SETTINGS | dict(os.environ)).items()]
    folders = {"checkout": shlex.quote(os.getcwd()), "scratch": shlex.quote(str(scratch))}
    init.write_text(_INIT.format(command=shlex.join(["env", "-i", *environment, *command]), **folders))
    init.chmod(0o700)
    options = [
        "rootfstype=hostfs", "ro", f"init={init}", f"ubd0={disk}", f"mem={_MEMORY_BYTES}", f"uml_dir={scratch}",
        "seccomp=on", "cgroup_no_v1=all", "con=null", "con0=null,fd:1", "loglevel=2",
        # libuv maps a ring if it can, and user-mode Linux has reported such a mapping as a "Bad page map".
        "sysctl.kernel.io_uring_disabled=2",
    ]  # fmt: skip
    # After a crash, the folder's janitor finds the guest by this variable.
    subprocess.run([kernel, *options], stdin=subprocess.DEVNULL, env={"HOME": f"{scratch}/"}, check=False)
    if not status.exists():
        sys.exit("The guest stopped before the command had ended. Its console is above.")
    return int(status.read_text())


if __name__ == "__main__":
    sys.exit(main())
