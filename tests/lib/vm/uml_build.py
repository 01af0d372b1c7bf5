"""Build a user-mode Linux kernel on which all kernel tests can run, from the sources in Debian testing.

Debian's own build lacks the inet family and NAT of nftables, process events, cpusets and pressure stall information.
Since Linux 6.16, it can also intercept system calls with seccomp, which is faster than ptrace.
"""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from lib.util.cache import cached
from lib.vm import vm_image

_OPTIONS = Path(__file__).with_name("uml_options.txt")


def complete_kernel() -> Path:
    """Return the kernel's program. Building it takes about 23 minutes of CPU time."""
    options = re.sub("#.*", "", _OPTIONS.read_text()).split()
    return cached("user-mode-linux", options, lambda folder: _build(options, folder / "linux")) / "linux"


def _build(options: list[str], program: Path) -> None:
    package = vm_image.unpacked(vm_image.Recipe("testing", "amd64", packages=("linux-source",)))
    (archive,) = package.glob("usr/src/linux-source-*.tar.xz")
    print(f"Building user-mode Linux from {archive.name}, once for this machine", flush=True)
    settings = {f"CONFIG_{option}=y" for option in options}
    with tempfile.TemporaryDirectory(dir=program.parent) as folder:
        sources = Path(folder)
        subprocess.run(["tar", "--extract", "--strip-components=1", "--file", archive], cwd=sources, check=True)
        (sources / "wanted.config").write_text("\n".join(settings) + "\n")
        _make(sources, "KCONFIG_ALLCONFIG=wanted.config", "allnoconfig")
        if dropped := settings.difference((sources / ".config").read_text().splitlines()):
            raise RuntimeError(f"{archive.name} does not offer {', '.join(sorted(dropped))}: update {_OPTIONS}")
        _make(sources, f"--jobs={len(os.sched_getaffinity(0))}", "linux")
        shutil.copy(sources / "linux", program)


def _make(sources: Path, *arguments: str) -> None:
    # The variables of a make that has started the tests would override the kernel's.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    subprocess.run(["make", "--silent", "ARCH=um", *arguments], cwd=sources, env=environment, check=True)
