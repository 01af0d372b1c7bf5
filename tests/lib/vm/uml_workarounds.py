"""Work around the two defects of Debian's user-mode Linux that would keep pyswarmd from working in it."""

from pathlib import Path

from lib.vm.machine import Machine
from lib.vm.uml_kernel import library

_WAKE_SPAWNER = """
cat > /etc/systemd/system/wake-spawner.service << 'END'
[Unit]
DefaultDependencies=no
[Service]
ExecStart=sh -c 'while sleep 3; do pkill -CHLD -f spawner/main.py; done'
[Install]
WantedBy=multi-user.target
END
systemctl --quiet enable --now wake-spawner
"""
"""The kernel names the wrong function in /proc/PID/wchan, so pyswarmd would kill an idle spawner as blocked.

Without default dependencies the unit outlives pyswarmd at a shutdown. It must not name pyswarmd.service, which systemd
would then list even after pyswarm is uninstalled.
"""


def install_uml_workarounds(machine: Machine, shared_folder: Path) -> None:
    """Call this before pyswarm is installed. `shared_folder` is mounted in the machine at the same path."""
    no_nftables = library(Path(__file__).with_name("no_nftables.c"), shared_folder, "-Wl,-soname,libnftables.so.1")
    machine.shell(f"install -m 755 {no_nftables} /usr/local/lib/libnftables.so.1; ldconfig")
    machine.shell(_WAKE_SPAWNER)
