"""A QEMU machine on the bridge of a lab, with pyswarm installed, for tests that cut its power many times.

Everything here serves a short boot on an emulated processor. The disk is prepared from outside. The clone is copied
onto it, because 9p costs milliseconds for each file. systemd starts little else than journald, udevd and pyswarmd.
"""

import compileall
import lzma
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from lib.labs.site_router import Instance
from lib.vm import vm_image
from lib.vm.qemu import EMULATION_ARGUMENTS, SHARE_OPTIONS, start_qemu
from lib.vm.storage_machine import VolatileMachine
from lib.vm.vm_node import TREE, until

from pyswarm.deploy.lab.switch import BRIDGE, Switch
from pyswarm.deploy.lab.topology import GATEWAY, PREFIX_LENGTH, REGISTRY
from pyswarm.proto.packages import PACKAGES

_MEMORY = "1024M"
_RELEASE = "/opt/release"
_XZ_MAGIC = b"\xfd7zXZ\0"
_MOUNT_ROOT = (
    "modprobe -a virtio_pci virtio_blk crc32c_generic ext4; mkdir /mnt; mount -t devtmpfs dev /dev; "
    "mount -t ext4 -o noatime /dev/vda /mnt; mount -o move /dev /mnt/dev; exec run-init /mnt /sbin/init"
)
"""Replaces the initrd's scripts, which start udev."""
_KERNEL_ARGUMENTS = (
    f"loglevel=3 net.ifnames=0 {EMULATION_ARGUMENTS} preempt=none audit=0 "
    "rcutree.jiffies_till_first_fqs=10 rcutree.jiffies_till_next_fqs=10 "
    f'rdinit=/bin/sh -- -c "{_MOUNT_ROOT}"'
)
_OVERRIDES = {
    "worker/volumes/sync/jobs.py": "POLL_SECONDS = 1.5",
    "worker/volumes/replication/reporter.py": "REPORT_SECONDS = 15.0",
    "worker/volumes/sync/tunnel.py": "REPAIR_SECONDS = 60.0",
    "agent_runtime/container/spawner/client.py": "_HELLO_SECONDS = 60.0",
    "common/daemon/free_memory.py": "CHECK_SECONDS = 60.0",
    "worker/agent/credentials.py": "CLOCK_POLL_SECONDS = 30.0",
    "worker/agent/dispatcher/network_reporter.py": "POLL_SECONDS = 30.0",
    "worker/agent/dispatcher/session.py": "CONDITIONS_POLL_SECONDS = 30.0",
    "worker/agent/tasks/resources.py": "LOST_VOLUME_POLL_SECONDS = 5.0",
    "worker/network/datapath/guard.py": "RESYNC_SECONDS = 30.0",
    "worker/network/node/host_network.py": "RESYNC_SECONDS = 60.0",
    "worker/network/overlay/overlay.py": "REPAIR_SECONDS = 30.0",
    "worker/conditions/monitor.py": "INTERVAL_SECONDS = 30.0",
    "worker/supervisor/pinned_code.py": "CHECK_SECONDS, PACKAGES = 3600.0, ()",
    "worker/supervisor/hang_detection.py": "BLOCKED_SECONDS = SPINNING_CPU_SECONDS = STARTUP_IDLE_SECONDS = 300.0",
    "worker/supervisor/prefork.py": "PRELOAD_SECONDS = 300.0",
}
"""Appended to the guest's copy of these files. With the product's intervals, an idle guest needs 60% of a core, and
pyswarmd takes a starting daemon for a hung one.
"""
_KEPT_UNITS = "kmod-static-nodes|systemd-(journald|sysctl|tmpfiles-setup-dev|udevd)"
_NETWORK_UNIT = """\
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/bin/sh -ec 'modprobe virtio_net; ip address add {address} dev eth0; ip link set eth0 up{route}'
"""
_CAPTURE = """
import socket, sys
ETH_P_ALL = 3
port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
port.bind((sys.argv[1], ETH_P_ALL))
with open(sys.argv[2], "wb", buffering=0) as file:
    while True:
        file.write(port.recv(1 << 16))
"""


class BridgedMachine(VolatileMachine):
    """It is `vmN` at 10.77.3.N, or with `instance` a host of a site behind NAT."""

    def __init__(
        self, image: Path, folder: Path, *, number: int, switch: Switch, instance: Instance | None = None
    ) -> None:
        super().__init__(image, folder)
        self.name, self.address, self._port = f"vm{number}", f"10.77.3.{number}", f"port-vm{number}"
        self._number, self._switch = number, switch
        bridge, card_unit = BRIDGE, _NETWORK_UNIT.format(address=f"{self.address}/{PREFIX_LENGTH}", route="")
        if instance is not None:
            self.address, route = instance.private, f"; ip route add default via {instance.gateway}"
            bridge, card_unit = instance.link, _NETWORK_UNIT.format(address=f"{self.address}/24", route=route)
        self._shared = folder / "shared"
        self._shared.mkdir()
        self.backup_directory: Path | None = None
        """A directory of this machine that the guest can mount and write to, from its next boot on."""
        switch.ip("tuntap", "add", self._port, "mode", "tap")
        switch.ip("link", "set", self._port, "master", bridge, "up")
        packed = vm_image.boot_files(image)[0].read_bytes()
        (folder / "vmlinux").write_bytes(lzma.LZMADecompressor().decompress(packed[packed.index(_XZ_MAGIC) :]))
        self._prepare_disk(card_unit)
        self.copy_source()

    def copy_source(self) -> None:
        """Copy the clone's packages as they are now. A running machine uses them after a restart of pyswarmd."""
        folders = ("toplevel", *PACKAGES)
        for folder in folders:
            compileall.compile_dir(TREE / folder, quiet=1)
        subprocess.run(["tar", "-cf", self._shared / "source.tar", "-C", TREE, *folders], check=True)
        patches = "; ".join(f"echo '{line}' >> {file}" for file, line in _OVERRIDES.items())
        if self._process is None:
            self._on_disk(f"cd .{TREE}; tar -xf {self._shared}/source.tar; {patches}")
        else:
            self.shell(f"""
                modprobe 9pnet_virtio; mount -t 9p -o {SHARE_OPTIONS} shown0 /mnt; trap 'umount /mnt' EXIT
                cd {TREE}; rm {" ".join(_OVERRIDES)}
                tar -xf /mnt/source.tar --keep-newer-files --warning=no-ignore-newer; {patches}; sync -f .""")

    def install_release(self, version: Path) -> None:
        """Have the machine, which must be off, run an earlier release (labs/release.py) until `upgrade`."""
        patches = "; ".join(f"[ ! -f {file} ] || echo '{line}' >> {file}" for file, line in _OVERRIDES.items())
        setting = f"PYTHONPATH={_RELEASE}/{version.name}"
        self._on_disk(f"""
            mkdir .{_RELEASE} etc/systemd/system/pyswarmd.service.d
            cp -a {version.parent}/{{{",".join((version.name, *PACKAGES))}}} .{_RELEASE}
            (cd .{_RELEASE}; {patches})
            printf '[Service]\\nEnvironment={setting}\\n' > etc/systemd/system/pyswarmd.service.d/release.conf
            rm usr/local/bin/pyswarm
            printf '#!/bin/sh\\n{setting} exec {sys.prefix}/bin/pyswarm "$@"\\n' > usr/local/bin/pyswarm
            chmod +x usr/local/bin/pyswarm""")

    def upgrade(self) -> None:
        """Restart the daemons from the clone's source."""
        self.shell(f"""
            rm -r /etc/systemd/system/pyswarmd.service.d; ln -sf {sys.prefix}/bin/pyswarm /usr/local/bin/
            systemctl daemon-reload; systemctl restart pyswarmd""")

    def copy_images(self, runtime_directory: Path) -> None:
        """Give the machine, which must be off, the images of a lab host. It would need minutes to unpack them."""
        self._on_disk(f"""
            mkdir -p var/lib/pyswarm/runtime
            cp -a {runtime_directory}/{{content,layers,recipes,images.json,origins.json}} var/lib/pyswarm/runtime""")

    def enable_backups(self) -> None:
        """Install this machine's restic, and mount `backup_directory` at the same path until the next boot."""
        shutil.copy("/usr/bin/restic", self._shared)
        self.shell(f"""
            modprobe 9pnet_virtio; mount -t 9p -o {SHARE_OPTIONS} shown0 /mnt; cp /mnt/restic /usr/bin; umount /mnt
            mkdir -p {self.backup_directory}
            mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000 backups {self.backup_directory}""")

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Stop the whole machine, as a hypervisor can. Its clock jumps when it continues."""
        assert self._process is not None, "the machine is off"
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    @contextmanager
    def capturing(self, file: Path) -> Iterator[None]:
        """Write all frames that the machine sends and receives to a file."""
        with subprocess.Popen(self._switch.command(sys.executable, "-c", _CAPTURE, self._port, str(file))) as capture:
            try:
                until("the capture has begun", lambda: file.exists() and file.stat().st_size)
                yield
            finally:
                capture.kill()

    def _prepare_disk(self, card_unit: str) -> None:
        subprocess.run(["resize2fs", "-f", self._folder / "disk"], check=True, capture_output=True)
        python = {sys.prefix, str(Path(sys.base_prefix).resolve())} - {"/usr"}
        (self._shared / "card.service").write_text(card_unit)
        self._on_disk(f"""
            mkdir -p .{TREE} etc/pyswarm etc/systemd/system-generators var/lib/pyswarm
            cp -a --parents {" ".join(python)} .
            ln -s {sys.prefix}/bin/pyswarm* usr/local/bin/
            echo 'insecure-registries = ["{REGISTRY}"]' > etc/pyswarm/config.toml
            # With a file in the way, pyswarmd runs from the installation. Its copy would double a boot's time.
            touch var/lib/pyswarm/code
            echo {self.name} > etc/hostname; echo {GATEWAY} registry >> etc/hosts; : > etc/fstab
            echo ReadKMsg=no >> etc/systemd/journald.conf
            printf '%032d\\n' {self._number} > etc/machine-id
            for generator in $(ls lib/systemd/system-generators); do
                ln -s /dev/null etc/systemd/system-generators/$generator
            done
            cd etc/systemd/system
            unused=$(find {{../../../lib/systemd/system,.}}/{{sysinit,multi-user}}.target.wants -type l |
                sed 's|.*/||' | grep -Evx '({_KEPT_UNITS}|commands).service|remote-fs.target')
            # qemu-ga logs each poll to /dev/log.
            for unit in $unused timers.target dbus.socket systemd-journald-dev-log.socket systemd-networkd.socket \\
                systemd-networkd-wait-online.service systemd-remount-fs.service; do ln -sf /dev/null $unit; done
            install -m 644 {TREE}/deploy/systemd/*.service {self._shared}/card.service .
            ln -s ../card.service sysinit.target.wants/
            ln -s ../pyswarmd.service multi-user.target.wants/""")

    def _on_disk(self, script: str) -> None:
        """Run a script on this machine, in the root directory of the guest's disk."""
        (root := self._folder / "root").mkdir(exist_ok=True)
        script = f"mount -o loop {self._folder}/disk {root}; (cd {root}; {script}\n); umount {root}"
        subprocess.run(["unshare", "--mount", "bash", "-euo", "pipefail", "-c", script], check=True)

    def _start(self, line: int, console: BinaryIO) -> subprocess.Popen[bytes]:
        with self._served_disk() as (fd, drive):
            devices = [
                *drive,
                "-netdev", f"tap,id=lan,ifname={self._port},script=no,downscript=no",
                "-device", f"virtio-net-pci,netdev=lan,mac=52:54:00:77:03:{self._number:02x},romfile=",
            ]  # fmt: skip
            if self.backup_directory is not None:
                devices += ["-virtfs", f"local,path={self.backup_directory},mount_tag=backups,security_model=none"]
            return start_qemu(
                self._disk, devices, shown=[self._shared], console=console, agent_fd=line, device_fd=fd,
                memory=_MEMORY, launcher=self._switch.command(),
                kernel=self._folder / "vmlinux", kernel_arguments=_KERNEL_ARGUMENTS,
            )  # fmt: skip
