"""QEMU machines for storage tests: the disk outlives a power cut, except for unflushed writes."""

import os
import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from lib.vm.machine import Machine
from lib.vm.qemu import SHARE_OPTIONS, start_qemu
from lib.vm.vm_image import ADDRESS
from lib.vm.volatile_disk import VolatileDisk

_DISK_BYTES = 16 << 30
_NEXT_FLUSH_SECONDS = 2.0


class VolatileMachine(Machine):
    """It has its own copy of `image`, as a `VolatileDisk`. A subclass starts QEMU."""

    def __init__(self, image: Path, folder: Path) -> None:
        super().__init__(image, folder)
        subprocess.run(["cp", "--sparse=always", image, folder / "disk"], check=True)
        os.truncate(folder / "disk", _DISK_BYTES)
        self.disk = VolatileDisk(folder / "disk")
        self._disk_server: threading.Thread | None = None

    def cut_power(self) -> None:
        """Cut it just before the next flush, when the disk has the most to lose."""
        self.disk.stall_flushes().wait(_NEXT_FLUSH_SECONDS)
        super().cut_power()
        if self._disk_server is not None:
            self._disk_server.join()

    @contextmanager
    def _served_disk(self) -> Iterator[tuple[int, list[str]]]:
        """Yield the descriptor that QEMU must inherit, and its options for the disk."""
        ours, theirs = socket.socketpair()
        self._disk_server = threading.Thread(target=self.disk.serve, args=(ours,))
        self._disk_server.start()
        with theirs:
            yield theirs.fileno(), ["-drive", f"driver=nbd,server.type=fd,server.str={theirs.fileno()},if=virtio"]


class StorageMachine(VolatileMachine):
    """One of its TCP ports is forwarded from this machine's loopback, so that a client outlives the power cut too.

    The guest itself can connect to nothing.
    """

    def __init__(self, image: Path, folder: Path, *, shown: Sequence[Path], guest_port: int) -> None:
        super().__init__(image, folder)
        self._shown, self._guest_port = shown, guest_port
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.forwarded_port: int = listener.getsockname()[1]

    def switch_on(self) -> None:
        super().switch_on()
        self.run("systemctl", "is-system-running", "--wait")

    def configure(self) -> None:
        """After the first boot: grow the file system, and set up the address and `shown` for every boot."""
        self.shell(f"""
            resize2fs /dev/vda
            printf '[Match]\\nName=eth0\\n[Network]\\nAddress={ADDRESS}/24\\n' > /etc/systemd/network/card.network
            networkctl reload""")
        for number, folder in enumerate(self._shown):
            self.shell(f"""
                unit=$(systemd-escape --path --suffix=mount {folder})
                printf '%s\\n' '[Mount]' What=shown{number} Where={folder} Type=9p Options={SHARE_OPTIONS} \\
                    '[Unit]' After=systemd-modules-load.service '[Install]' WantedBy=local-fs.target \\
                    > "/etc/systemd/system/$unit"
                echo 9pnet_virtio > /etc/modules-load.d/9p.conf
                systemctl --quiet enable --now "$unit"; sync""")

    def _start(self, line: int, console: BinaryIO) -> subprocess.Popen[bytes]:
        forward = f"tcp:127.0.0.1:{self.forwarded_port}-{ADDRESS}:{self._guest_port}"
        with self._served_disk() as (fd, drive):
            devices = [
                *drive,
                "-netdev", f"user,id=lan,restrict=on,ipv6=off,net={ADDRESS}/24,hostfwd={forward}",
                "-device", "virtio-net-pci,netdev=lan,romfile=",
            ]  # fmt: skip
            return start_qemu(self._disk, devices, shown=self._shown, console=console, agent_fd=line, device_fd=fd)
