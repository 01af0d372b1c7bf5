"""Faults of a whole lab host: a second machine that boots from a copy of its disk, and a wall clock that is wrong."""

import shutil
import subprocess
from pathlib import Path

from lib.vm.uml_kernel import library

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost

FAKETIME_LIBRARY = Path("/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1")
"""Of the Debian package libfaketime; the variant for programs with threads."""

COPY_ATTEMPTS = 5


def clone_host(lab: Lab, name: str) -> LabHost:
    """Copy a host's disk, also while it runs, and boot a new host from the copy. `remove_host` undoes it.

    The new host has the next free worker name and address, whatever the role on the disk.
    """
    number = 1 + max((int(host[1:]) for host in lab.hosts if host.startswith("w")), default=0)
    lab.set_hosts([*lab.hosts, f"w{number}"])
    clone = lab.host(f"w{number}")
    copy_disk(lab.host(name).state, clone.state)
    shutil.rmtree(clone.state / "var/log/pyswarm")  # so that its logs are its own
    return lab.boot(clone.name)


def remove_host(lab: Lab, name: str) -> None:
    """Switch a host off and delete its disk."""
    lab.set_hosts([host for host in lab.hosts if host != name])


def copy_disk(source: Path, target: Path) -> None:
    """Replace `target` with a copy. A running host may delete a file meanwhile; then the copy starts again."""
    for _ in range(COPY_ATTEMPTS):
        shutil.rmtree(target, ignore_errors=True)
        copied = subprocess.run(["cp", "-a", str(source), str(target)], capture_output=True, text=True, check=False)
        if copied.returncode == 0:
            return
    raise RuntimeError(f"failed to copy {source}: {copied.stderr}")


def enable_clock_offset(host: LabHost) -> None:
    """Make `set_clock_offset` work for the host's daemons, from its next boot on."""
    set_clock_offset(host, 0.0)
    host.extra_environment |= _faketime_environment(host) | {
        "FAKETIME_TIMESTAMP_FILE": str(_clock_file(host)),
        # The file is read again at most a second after a jump: at every call, it took a fifth of a manager's time.
        "FAKETIME_CACHE_DURATION": "1",
    }


def advance_clock_at_boot(host: LabHost, *, days: int) -> None:
    """Put the host's wall clock this far ahead of the machine's, from its next boot on."""
    host.extra_environment |= _faketime_environment(host) | {"FAKETIME": f"+{days}d"}


def set_clock_offset(host: LabHost, seconds: float) -> None:
    """Put the host's wall clock this far ahead of the machine's, within a second. 0 makes it right again."""
    file = _clock_file(host)
    file.parent.mkdir(parents=True, exist_ok=True)
    temporary = file.with_suffix(".new")
    temporary.write_text(f"{seconds:+.3f}\n")
    temporary.rename(file)


def _faketime_environment(host: LabHost) -> dict[str, str]:
    folder = _clock_file(host).parent
    sleep = folder / "monotonic_sleep.so"
    if not sleep.exists():  # other hosts may have it loaded
        library(Path(__file__).with_name("monotonic_sleep.c"), folder)
    return {
        "LD_PRELOAD": f"{sleep} {FAKETIME_LIBRARY}",
        # A jump of the wall clock leaves the monotonic clock alone, on a real machine too.
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # That workaround for glibc ends timed waits on the monotonic clock at once, so threads would spin for the GIL.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "FAKETIME_DONT_RESET": "1",
    }


def _clock_file(host: LabHost) -> Path:
    return host.state.parent.with_name(f"{host.name}.clock")
