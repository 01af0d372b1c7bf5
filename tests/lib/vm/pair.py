"""Two virtual machines with Debian's own kernel, joined by a cable: for what user-mode Linux has no modules for.

QEMU emulates their processors, so no KVM is needed, and programs run ten times slower than here. The cable is a pair of
sockets between the two processes: nothing is set up in this machine's network, and no packet leaves the two.
"""

import socket
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

from lib import vm_image
from lib.vm.machine import Machine

CARD = "eth0"
_MEMORY = "1536M"
_KERNEL_WORDS = (
    "root=/dev/vda rw fstab=no console=ttyS0 quiet net.ifnames=0 mitigations=off "
    "systemd.mask=systemd-networkd-wait-online.service"  # the card gets its address after the boot
)


class CabledMachine(Machine):
    """It is `vmN` at 10.78.0.1N. `shown` are the folders of this machine that it has, read-only, at their own paths."""

    def __init__(self, disk: Path, folder: Path, *, number: int, cable: socket.socket, shown: Sequence[Path]) -> None:
        super().__init__(disk, folder)
        self.name, self.address = f"vm{number}", f"10.78.0.1{number}"
        self._number, self._cable, self._shown = number, cable, shown

    def switch_on(self) -> None:
        """Start it with a fresh disk; returns once it has its name, its address and the folders."""
        super().switch_on()
        options = "ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000"
        mounts = (f"mkdir -p {at}; mount -t 9p -o {options} shown{n} {at}" for n, at in enumerate(self._shown))
        self.shell(f"""
            systemctl is-system-running --wait || true
            hostname {self.name}; echo {self.name} > /etc/hostname
            cd /etc/systemd/network
            printf '[Match]\\nName={CARD}\\n[Network]\\nAddress={self.address}/24\\n' > card.network
            networkctl reload
            {"; ".join(mounts)}
            /lib/systemd/systemd-networkd-wait-online --interface={CARD}""")

    def on_the_cable(self) -> bytes:
        """Return all frames that it has sent and received, as a pcap file."""
        return (self._folder / "cable.pcap").read_bytes()

    def _start(self, line: int, console: BinaryIO) -> subprocess.Popen[bytes]:
        kernel, initrd = vm_image.boot_files(self._disk)
        cable = self._cable.fileno()
        command = [
            "qemu-system-x86_64", "-nodefaults", "-no-user-config", "-display", "none", "-m", _MEMORY,
            "-accel", "tcg", "-cpu", "Westmere",
            "-kernel", str(kernel), "-initrd", str(initrd), "-append", _KERNEL_WORDS,
            # The disk is not written to, but user-mode Linux locks it in a way that QEMU takes for a write lock.
            "-drive", f"file={self._disk},format=raw,if=virtio,snapshot=on,file.locking=off",
            "-device", "virtio-rng-pci",
            "-chardev", "file,id=console,path=/dev/stdout,append=on", "-serial", "chardev:console",
            "-chardev", f"socket,id=commands,fd={line}", "-serial", "chardev:commands",
            "-netdev", f"socket,id=cable,fd={cable}",
            "-device", f"virtio-net-pci,netdev=cable,mac=52:54:00:78:00:{self._number:02x},romfile=",
            "-object", f"filter-dump,id=dump,netdev=cable,file={self._folder}/cable.pcap",
        ]  # fmt: skip
        for number, folder in enumerate(self._shown):
            shared = f"local,path={folder},mount_tag=shown{number},security_model=none,readonly=on,multidevs=remap"
            command += ["-virtfs", shared]
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=console, stderr=console, pass_fds=[line, cable],
            start_new_session=True,
        )  # fmt: skip


@contextmanager
def two_machines(folder: Path, shown: Sequence[Path]) -> Iterator[tuple[CabledMachine, CabledMachine]]:
    """Yield them switched on; `folder` is for their consoles and what passes the cable."""
    disk = vm_image.debian()
    with ExitStack() as stack:
        machines = []
        for number, end in enumerate(socket.socketpair(), start=1):
            own = folder / f"vm{number}"
            own.mkdir()
            machines.append(CabledMachine(disk, own, number=number, cable=stack.enter_context(end), shown=shown))
            stack.callback(machines[-1].cut_power)
        with ThreadPoolExecutor() as threads:
            list(threads.map(CabledMachine.switch_on, machines))
        yield machines[0], machines[1]
