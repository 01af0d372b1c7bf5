"""Two virtual machines with Debian's own kernel, joined by a cable: for what user-mode Linux has no modules for.

Without KVM, QEMU emulates their processors, and programs run ten times slower than here. The cable is a pair of
sockets between the two processes: nothing is set up in this machine's network, and no packet leaves the two.
"""

import socket
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

from lib.vm import vm_image
from lib.vm.machine import Machine
from lib.vm.qemu import MEMORY, SHARE_OPTIONS, start_qemu

CARD = "eth0"


class CabledMachine(Machine):
    """It is `vmN` at 10.78.0.1N. `shown` are the folders of this machine that it has, read-only, at their own paths."""

    def __init__(
        self,
        disk: Path,
        folder: Path,
        *,
        number: int,
        cable: socket.socket,
        shown: Sequence[Path],
        memory: str = MEMORY,
        instruction_clock: bool = False,
    ) -> None:
        super().__init__(disk, folder)
        self.name, self.address = f"vm{number}", f"10.78.0.1{number}"
        self._number, self._cable, self._shown, self._memory = number, cable, shown, memory
        self._instruction_clock = instruction_clock

    def switch_on(self) -> None:
        """Start it with a fresh disk; returns once it has its name, its address and the folders."""
        super().switch_on()
        mounts = (f"mkdir -p {at}; mount -t 9p -o {SHARE_OPTIONS} shown{n} {at}" for n, at in enumerate(self._shown))
        self.shell(f"""
            until [[ $(systemctl is-system-running --wait) =~ running|degraded ]]; do sleep 1; done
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
        cable = self._cable.fileno()
        devices = [
            # The disk is not written to, but user-mode Linux locks it in a way that QEMU takes for a write lock.
            "-drive", f"file={self._disk},format=raw,if=virtio,snapshot=on,file.locking=off",
            "-netdev", f"socket,id=cable,fd={cable}",
            "-device", f"virtio-net-pci,netdev=cable,mac=52:54:00:78:00:{self._number:02x},romfile=",
            "-object", f"filter-dump,id=dump,netdev=cable,file={self._folder}/cable.pcap",
        ]  # fmt: skip
        return start_qemu(
            self._disk,
            devices,
            shown=self._shown,
            console=console,
            agent_fd=line,
            device_fd=cable,
            memory=self._memory,
            instruction_clock=self._instruction_clock,
        )


@contextmanager
def one_machine(
    folder: Path, shown: Sequence[Path], recipe: vm_image.Recipe = vm_image.DEBIAN_12, *, memory: str = MEMORY
) -> Iterator[CabledMachine]:
    """Yield vm1 switched on. Its cable leads nowhere."""
    cable, loose_end = socket.socketpair()
    with cable, loose_end:
        machine = CabledMachine(vm_image.debian(recipe), folder, number=1, cable=cable, shown=shown, memory=memory)
        try:
            machine.switch_on()
            yield machine
        finally:
            machine.cut_power()


@contextmanager
def two_machines(
    folder: Path, shown: Sequence[Path], recipe: vm_image.Recipe = vm_image.DEBIAN_12
) -> Iterator[tuple[CabledMachine, CabledMachine]]:
    """Yield them switched on; `folder` is for their consoles and what passes the cable."""
    disk = vm_image.debian(recipe)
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
