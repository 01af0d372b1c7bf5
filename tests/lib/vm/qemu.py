"""Start QEMU with Debian's kernel on one processor. The caller adds a disk and a network card."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

from lib.vm import vm_image
from lib.vm.accelerator import AMD64, qemu_command

SHARE_OPTIONS = "ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000"
"""Mount options for the directories in `shown`, whose 9p tags are shown0, shown1 and so on."""

MEMORY = "1536M"
EMULATION_ARGUMENTS = "mitigations=off init_on_alloc=0 cryptomgr.notests nowatchdog norandmaps"
"""Disables what is slow on an emulated processor. With random addresses, QEMU translates each process's code again."""
KERNEL_ARGUMENTS = (
    f"root=/dev/vda rw fstab=no quiet net.ifnames=0 {EMULATION_ARGUMENTS} "
    "systemd.mask=systemd-networkd-wait-online.service"  # the card gets its address after the boot
)


def start_qemu(
    image: Path,
    devices: Sequence[str],
    *,
    shown: Sequence[Path],
    console: BinaryIO,
    agent_fd: int,
    device_fd: int,
    memory: str = MEMORY,
    launcher: Sequence[str] = (),
    kernel: Path | None = None,
    kernel_arguments: str = KERNEL_ARGUMENTS,
    instruction_clock: bool = False,
) -> subprocess.Popen[bytes]:
    """`launcher` is a command that executes QEMU, such as `nsenter`.

    With `instruction_clock`, a busy emulated guest's clock advances by 1 ns for each instruction, and lags behind ours.
    The guest then meets ordinary timeouts however slow the emulation is, and its timers do not use up its processor.
    """
    installed_kernel, initrd = vm_image.boot_files(image)
    command = [
        *launcher, *qemu_command(AMD64, installed_kernel), "-m", memory,
        "-kernel", str(kernel or installed_kernel), "-initrd", str(initrd),
        "-append", f"console=ttyS0 {kernel_arguments}",
        "-device", "virtio-rng-pci",
        "-chardev", "file,id=console,path=/dev/stdout,append=on", "-serial", "chardev:console",
        "-chardev", f"socket,id=commands,fd={agent_fd}", "-serial", "chardev:commands",
        *devices,
    ]  # fmt: skip
    if instruction_clock and "tcg" in command:
        command += ["-icount", "shift=0"]
    for number, folder in enumerate(shown):
        shared = f"local,path={folder},mount_tag=shown{number},security_model=none,readonly=on,multidevs=remap"
        command += ["-virtfs", shared]
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=console, stderr=console, pass_fds=[agent_fd, device_fd],
        start_new_session=True,
    )  # fmt: skip
