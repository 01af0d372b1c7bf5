"""Choose QEMU's accelerator: KVM where it runs an ordinary kernel, and otherwise TCG, which emulates the processor.

That /dev/kvm opens proves little: a backend such as PVM runs only kernels that were built for it, and nested
virtualization may be broken. So the guest's kernel is booted once as a trial.
"""

import os
import platform
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from lib.util.cache import cached

ACCELERATOR_VARIABLE = "PYSWARM_VM_ACCEL"
TRIAL_SECONDS = 15.0

Accelerator = Literal["kvm", "tcg"]


@dataclass(frozen=True, kw_only=True)
class Guest:
    architecture: str
    """As `uname -m` prints it."""
    machine: str
    console: str
    emulated_cpu: str

    @property
    def qemu(self) -> str:
        return f"qemu-system-{self.architecture}"


AMD64 = Guest(architecture="x86_64", machine="pc", console="ttyS0", emulated_cpu="Westmere")
# Newer processors have pointer authentication, which is slow to emulate. This one runs 32-bit programs too.
ARM64 = Guest(architecture="aarch64", machine="virt", console="ttyAMA0", emulated_cpu="cortex-a72")


@dataclass(frozen=True, kw_only=True)
class KvmHost:
    architecture: str
    can_open_kvm: bool
    cpuinfo: str


def qemu_command(guest: Guest, kernel: Path) -> list[str]:
    """Return the start of QEMU's command line, with the accelerator. `kernel` is booted if a trial is needed."""
    host = KvmHost(
        architecture=platform.machine(),
        can_open_kvm=os.access("/dev/kvm", os.R_OK | os.W_OK),
        cpuinfo=Path("/proc/cpuinfo").read_text(),
    )
    forced = os.environ.get(ACCELERATOR_VARIABLE, "")
    return _command(guest, choose_accelerator(guest, host, forced=forced, trial=lambda: _cached_trial(guest, kernel)))


def choose_accelerator(guest: Guest, host: KvmHost, *, forced: str, trial: Callable[[], bool]) -> Accelerator:
    """`trial` is called only if nothing else decides. A guest of another architecture is emulated even if `forced`."""
    if forced not in ("", "kvm", "tcg"):
        raise ValueError(f"{ACCELERATOR_VARIABLE} is {forced!r}: set it to kvm or tcg, or unset it")
    if forced == "tcg" or guest.architecture != host.architecture:
        return "tcg"
    if forced == "kvm":
        return "kvm"
    # Only x86 lists hardware virtualization among the processor's flags.
    lacks_extensions = host.architecture == "x86_64" and {"vmx", "svm"}.isdisjoint(host.cpuinfo.split())
    return "kvm" if host.can_open_kvm and not lacks_extensions and trial() else "tcg"


def _cached_trial(guest: Guest, kernel: Path) -> bool:
    command = [
        *_command(guest, "kvm"), "-m", "256M", "-no-reboot", "-serial", "stdio",
        "-kernel", str(kernel), "-append", f"console={guest.console} panic=-1",
    ]  # fmt: skip
    # The cache may have been copied from another machine, and a reboot may change the host's kernel.
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text()

    def record(folder: Path) -> None:
        if boots_kernel(command, timeout_seconds=TRIAL_SECONDS):
            (folder / "passed").touch()

    return (cached("kvm-trial", (command, boot_id), record) / "passed").exists()


def boots_kernel(command: Sequence[str], *, timeout_seconds: float) -> bool:
    """Return whether a kernel without a disk gets to the end of its start, where it panics for want of a root."""
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_seconds, check=False
        )
    except subprocess.TimeoutExpired:
        return False
    return b"Unable to mount root fs" in result.stdout


def _command(guest: Guest, accelerator: Accelerator) -> list[str]:
    return [
        guest.qemu, "-nodefaults", "-no-user-config", "-display", "none", "-machine", guest.machine,
        "-accel", accelerator, "-cpu", "host" if accelerator == "kvm" else guest.emulated_cpu,
    ]  # fmt: skip
