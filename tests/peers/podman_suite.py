"""Run podman's own system tests, with `pyswarm-oci` as the runtime.

    python tests/peers/podman_suite.py                  # those that exercise a runtime: half an hour beside others
    python tests/peers/podman_suite.py exec pause       # only those
    python tests/peers/podman_suite.py run --only tz    # only those of their tests whose names have this in them
    python tests/peers/podman_suite.py --runtime crun   # another runtime below podman: does a test fail there, too?

Prints each failing test with its output, and a line of counts. Exits with 1 when a test fails that `EXPECTED` does not
name, or when one passes that it names. Needs root and cgroup v1, and installs the Debian packages it uses.

Everything runs in its own namespaces and cgroup, with storage in a temporary folder, so whatever a test leaves behind
is gone at the end.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.busybox import GROUP, PASSWD, make_rootfs
from lib.runtime.oci_command import PROGRAM
from lib.runtime.oci_peers import remove_cgroups
from lib.util.timeouts import TIMEOUT_SECONDS
from peers.outcomes import kernel_ignores_soft_limits, summarize
from peers.source_package import PEERS, ROOT, source

PACKAGES = ("bats", "buildah", "catatonit", "conmon", "jq", "podman", "socat")
FILES = (
    "run", "sig-proxy", "logs", "start", "stop", "rm", "mount", "cp", "exec", "pause", "kill", "diff", "volumes",
    "run-userns", "blkio", "run-ipcns", "pod", "sdnotify", "update", "cgroups", "interactive",
)  # fmt: skip
"""Of podman's `test/system`, without number and ending."""
EXPECTED = {
    "there is no internet": (
        "podman run --pull", "podman run --rmi", "podman pod create should fail when infra-name is already in use",
    ),
    "there is no systemd": (
        "podman run, preserves initial --cgroup-manager", "podman run --log-driver", "podman run --log-driver journald",
        "podman logs - tail test, journald", "podman logs - multi journald", "podman logs restarted journald",
        "podman logs - journald log driver requires journald events backend", "podman logs - since journald",
        "podman logs - until journald", "podman logs - --follow journald",
    ),
    "the kernel limits no reading from /dev/zero": ("podman run --device-read-bps",),
    "the image's C library has other words for a port in use": ("podman pod create - hashtag AllTheOptions",),
}  # fmt: skip
"""Tests that cannot pass, by reason."""

TAG = "20220615"
IMAGE = f"quay.io/libpod/testimage:{TAG}"
"""What the tests would pull."""
_OWN_CGROUP = f"pyswarm-podman-{os.getpid()}"

_CONFIGURATION = """
[containers]
# Without the right to raise limits podman cannot set those it has by default.
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "{name}"
[engine.runtimes]
{name} = ["{runtime}"]
"""

_ENTER_NAMESPACES = """
for hierarchy in $(awk '$3 ~ /^cgroup/ { print $2 }' /proc/mounts); do
  mkdir "$hierarchy/$CGROUP"
  for file in cpuset.cpus cpuset.mems; do
    [ ! -e "$hierarchy/$file" ] || cat "$hierarchy/$file" > "$hierarchy/$CGROUP/$file"
  done
  echo 0 > "$hierarchy/$CGROUP/cgroup.procs"
done
exec unshare --cgroup --mount --net --pid --fork --kill-child --mount-proc "$@"
"""
# The v1 hierarchies alone: crun 1.8 refuses to run with a v2 one beside them.
_PREPARE = """
mount -t tmpfs tmpfs /run
for hierarchy in $(awk '$3 == "cgroup" { print $2 }' /proc/mounts); do
  mkdir -p "/run/cgroup/${hierarchy##*/}"
  mount --bind "$hierarchy/$CGROUP" "/run/cgroup/${hierarchy##*/}"
done
mount --rbind /run/cgroup /sys/fs/cgroup
mount -t tmpfs tmpfs /dev/shm
mount --bind "$FOLDER/containers" /var/lib/containers
ip link set lo up
podman import --quiet --change 'CMD ["/bin/echo", "This container is intended for podman CI testing"]' \
  --change 'WORKDIR /home/podman' --change 'LABEL created_by=test/system/build-testimage' \
  --change 'LABEL created_at=2022-06-15T00:00:00Z' "$FOLDER/image.tar" "$IMAGE" > /dev/null
unset CGROUP FOLDER IMAGE
exec "$@"
"""

_PRINTENV = """#!/bin/awk -f
BEGIN {
  if (ARGC == 1) for (name in ENVIRON) print name "=" ENVIRON[name]
  else if (ARGV[1] in ENVIRON) print ENVIRON[ARGV[1]]
  else exit 1
}
"""
_PAUSE = """#!/bin/sh
echo Confirmed: testimage pause invoked as $0
while :; do sleep 0.1; done
"""
_IMAGE_FILES = {
    "bin/printenv": _PRINTENV, "home/podman/pause": _PAUSE, "home/podman/testimage-id": f"{TAG}\n",
    "etc/passwd": f"{PASSWD}nobody:x:65534:65534:nobody:/:/sbin/nologin\n", "etc/group": f"{GROUP}nobody:x:65534:\n",
    "etc/os-release": "ID=alpine\n", "etc/alpine-release": "3.16.0\n", "etc/issue": "Welcome to Alpine Linux 3.16\n",
    "etc/services": "http 80/tcp\n",
}  # fmt: skip
_IMAGE_LINKS = {"bin/busybox-extras": "busybox", "usr/bin/nsenter": "/bin/busybox", "etc/mtab": "/proc/mounts"}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runtime", default=str(PROGRAM), help="the runtime below podman")
    parser.add_argument("--only", default="", metavar="REGEX", help="tests whose names match")
    parser.add_argument("files", nargs="*", default=FILES, metavar="FILE", help="of podman's test/system: exec, pause")
    arguments = parser.parse_args()
    subprocess.run([ROOT / "deploy/install-prerequisites.sh", *PACKAGES], check=True)
    tests = source("podman") / "test/system"
    chosen = ["--filter", arguments.only] if arguments.only else []
    for name in arguments.files:
        file = next(tests.glob(f"[0-9]*-{name}.bats"))
        _extend_timeouts(file)
        chosen.append(str(file))
    expected = {name for names in EXPECTED.values() for name in names}
    if kernel_ignores_soft_limits():
        expected.add("podman update - test all options")
    runtime = shutil.which(arguments.runtime) or arguments.runtime
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # clean up then, too
    with tempfile.TemporaryDirectory(prefix="podman-", dir=PEERS) as folder:
        _make_image(Path(folder))
        try:
            outcomes = _run(Path(folder), chosen, runtime=runtime, expected=expected)
        finally:
            remove_cgroups(_OWN_CGROUP)
    return summarize(outcomes, expected)


def _extend_timeouts(file: Path) -> None:
    """Raise the tests' timeouts of a few seconds to what a busy machine may need."""
    file.write_text(re.sub(r'-le \d+ (".*took too long")', rf"-le {TIMEOUT_SECONDS:.0f} \1", file.read_text()))


def _make_image(folder: Path) -> None:
    """Write what podman's `build-testimage` makes of Alpine, made of busybox, to `image.tar`."""
    rootfs = make_rootfs(folder / "rootfs")
    for name in ("home/podman", "mnt", "opt", "run", "srv", "usr/bin", "var/tmp"):
        (rootfs / name).mkdir(parents=True)
    for name, target in _IMAGE_LINKS.items():
        (rootfs / name).symlink_to(target)
    for name, content in _IMAGE_FILES.items():
        (rootfs / name).write_text(content)
        (rootfs / name).chmod(0o755 if content.startswith("#!") else 0o644)
    os.utime(rootfs / "home/podman/testimage-id", (1_600_000_000, 1_600_000_000))
    rootfs.chmod(0o555)
    subprocess.run(["tar", "-C", rootfs, "-cf", folder / "image.tar", "."], check=True)


def _run(folder: Path, chosen: Sequence[str], *, runtime: str, expected: set[str]) -> list[tuple[str, str]]:
    """Run bats with the arguments that choose tests; return each test's name and outcome.

    Prints the output of unexpected failures, as bats does.
    """
    for name in ("containers", "tmp"):
        (folder / name).mkdir()
    (folder / "containers.conf").write_text(_CONFIGURATION.format(name=Path(runtime).name, runtime=runtime))
    environment = {
        "PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder / "tmp"),
        "CONTAINERS_CONF": str(folder / "containers.conf"),
        "CGROUP": _OWN_CGROUP, "FOLDER": str(folder), "IMAGE": IMAGE,
    }  # fmt: skip
    shell = ("sh", "-euc")
    command = [*shell, _ENTER_NAMESPACES, "sh", *shell, _PREPARE, "sh", "bats", "--tap", *chosen]
    outcomes: list[tuple[str, str]] = []
    planned, is_reported = 0, False
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            for line in process.stdout:
                if plan := re.match(r"1\.\.(\d+)$", line):
                    planned = int(plan[1])
                elif result := re.match(r"(not )?ok \d+ (.*?)( # skip.*)?$", line):
                    outcomes.append((result[2], "skipped" if result[3] else "failed" if result[1] else "passed"))
                    is_reported = outcomes[-1][1] == "failed" and result[2] not in expected
                if is_reported:
                    print(line, end="", flush=True)
        finally:
            # Killing the pid namespace's first process kills all others, and it ignores milder signals.
            subprocess.run(["pkill", "--signal", "KILL", "--parent", str(process.pid)], check=False)
    if not planned or len(outcomes) != planned:
        raise RuntimeError(f"bats ended after {len(outcomes)} of {planned} tests")
    return outcomes


if __name__ == "__main__":
    sys.exit(main())
