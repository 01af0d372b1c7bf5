"""Gather facts about the machine from /proc, /sys, a few files, and two read-only commands."""

import gzip
import json
import os
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from pyswarm.cli.client.local.local_socket import is_closed_to_user
from pyswarm.cli.doctor.facts import Chain, Disk, Machine
from pyswarm.common.node.addresses import candidates_of, machine_addresses
from pyswarm.common.node.offline import offline_reason
from pyswarm.common.node.settings_file import check_settings, peek_startup_settings
from pyswarm.common.procfs import MountInfo, read_mountinfo
from pyswarm.common.sudo import sudo_remedy
from pyswarm.common.values.resolv_conf import parse_nameservers
from pyswarm.proto.errors import Problem, SwarmError
from pyswarm.proto.paths import NodePaths

PROGRAM_TIMEOUT_SECONDS = 5.0

_OPTIONS = {
    "overlay": "OVERLAY_FS",
    "veth": "VETH",
    "bridge": "BRIDGE",
    "nf_tables": "NF_TABLES",
    "vxlan": "VXLAN",
    "wireguard": "WIREGUARD",
    "btrfs": "BTRFS_FS",
    "drbd": "BLK_DEV_DRBD",
}
"""The kernel config option of each module."""

_OPTIONS_WITHOUT_MODULE = {"egress": "NETFILTER_EGRESS", "bridge_filter": "NF_TABLES_BRIDGE"}
"""Only the kernel's configuration shows these features."""

_LISTENING, _UNCONNECTED = "0A", "07"
"""States of sockets in /proc/net (include/net/tcp_states.h)."""


def probe_machine(paths: NodePaths) -> Machine:
    kernel = os.uname().release
    mounts = _mounts()
    ldconfig_output = _run_program("ldconfig", "-p")
    return Machine(
        is_root=os.geteuid() == 0,
        sudo_remedy=sudo_remedy(),
        hostname=socket.gethostname(),
        kernel=kernel,
        features={**_features(kernel), "seccomp": "\nSeccomp:" in _read("/proc/self/status")},
        libraries=None if ldconfig_output is None else frozenset(ldconfig_output.split()),
        controllers=_controllers(mounts),
        disks=_disks(paths, mounts),
        dns_servers=tuple(parse_nameservers(_read("/etc/resolv.conf"))),
        addresses=tuple(candidate.address for candidate in candidates_of(machine_addresses())),
        programs=_programs(),
        tcp_ports=_ports("tcp", _LISTENING),
        udp_ports=_ports("udp", _UNCONNECTED),
        default_drop_chains=_default_drop_chains(kernel),
        settings_error=_settings_error(paths),
        starts_at_boot=_starts_at_boot(paths),
        offline_reason=offline_reason(os.environ),
        enforces_selinux=_read("/sys/fs/selinux/enforce").strip() == "1",
    )


def _mounts() -> list[MountInfo]:
    try:
        return read_mountinfo()
    except OSError:
        return []


def _features(kernel: str) -> dict[str, bool | None]:
    """Detect kernel features without loading any module."""
    built_in, loadable = (_read(f"/lib/modules/{kernel}/modules.{suffix}") for suffix in ("builtin", "dep"))
    options = _read(f"/boot/config-{kernel}")
    with suppress(OSError, EOFError):
        options = options or gzip.decompress(Path("/proc/config.gz").read_bytes()).decode(errors="replace")

    def has_feature(module: str, option: str) -> bool | None:
        if (
            Path("/sys/module", module).exists()
            or f"/{module}.ko" in built_in + loadable
            or f"\nCONFIG_{option}=y" in options
        ):
            return True
        # In a container, the host's module directory is not visible.
        is_known = built_in or (options and f"\nCONFIG_{option}=m" not in options)
        return False if is_known else None

    modules = {module: has_feature(module, option) for module, option in _OPTIONS.items()}
    is_configured = {
        name: f"\nCONFIG_{option}=" in options if options else None for name, option in _OPTIONS_WITHOUT_MODULE.items()
    }
    return modules | is_configured


def _controllers(mounts: list[MountInfo]) -> frozenset[str]:
    """Return the available cgroup controllers, ignoring mounts that are hidden by another mount."""
    controllers: set[str] = set()
    for mount in mounts:
        if mount.file_system == "cgroup2":
            controllers.update(_read(f"{mount.mount_point}/cgroup.controllers").split())
        elif mount.file_system == "cgroup" and os.path.exists(f"{mount.mount_point}/cgroup.procs"):
            controllers.update(mount.super_options)
    return frozenset(controllers)


def _disks(paths: NodePaths, mounts: list[MountInfo]) -> tuple[Disk, ...]:
    """Return the distinct disks of the images (first), state, logs and sockets. The directories may not exist."""
    # Of two mounts at the same point, the later one is visible.
    file_systems = {Path(mount.mount_point): mount.file_system for mount in mounts}
    disks: dict[int, Disk] = {}
    images = paths.state if paths.data_root == paths.runtime else paths.data_root
    for directory in (Path(peek_startup_settings(paths).data_root or images), paths.state, paths.logs, paths.run):
        existing = next(path for path in (directory, *directory.parents) if os.path.exists(path)).resolve()
        usage = os.statvfs(existing)
        disk = Disk(
            str(directory),
            next((file_systems[path] for path in (existing, *existing.parents) if path in file_systems), ""),
            # Count the blocks reserved for root, since the daemons run as root.
            free_bytes=usage.f_bfree * usage.f_frsize,
            free_inodes=usage.f_ffree if usage.f_files else None,
            is_read_only=bool(usage.f_flag & os.ST_RDONLY),
        )
        disks.setdefault(existing.stat().st_dev, disk)
    return tuple(disks.values())


def _programs() -> frozenset[str]:
    """Return the names of the processes in this machine's network namespace, which excludes those in containers."""
    own_namespace, names = os.readlink("/proc/self/ns/net"), set()
    for process in Path("/proc").glob("[0-9]*"):
        # If the process has exited or belongs to another user, its namespace is unreadable: go by its name alone.
        with suppress(OSError):
            if os.readlink(process / "ns/net") != own_namespace:
                continue
        names.add(_read(process / "comm").strip())
    return frozenset(names)


def _ports(protocol: str, state: str) -> frozenset[int]:
    rows = (line.split() for name in (protocol, f"{protocol}6") for line in _read(f"/proc/net/{name}").splitlines()[1:])
    return frozenset(int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == state)


def _default_drop_chains(kernel: str) -> tuple[Chain, ...] | None:
    if "/nf_tables.ko" in _read(f"/lib/modules/{kernel}/modules.dep") and not Path("/sys/module/nf_tables").exists():
        return ()  # there can be no rules, and asking would load the module
    try:
        entries = json.loads(_run_program("nft", "--json", "list", "chains") or "")["nftables"]
    except (ValueError, KeyError):
        return None
    chains = (entry["chain"] for entry in entries if "chain" in entry)
    return tuple(
        Chain(chain["family"], chain["table"])
        for chain in chains
        if chain.get("policy") == "drop" and chain["hook"] != "forward" and not chain["table"].startswith("pyswarm")
    )


def _settings_error(paths: NodePaths) -> Problem | None:
    if is_closed_to_user(paths.config_file):
        return None  # not a fault of the file, and another finding advises sudo
    try:
        check_settings(paths)
    except SwarmError as error:
        return Problem(error.message, error.remedy or "")
    return None


def _starts_at_boot(paths: NodePaths) -> bool | None:
    if paths.root != Path("/") or not Path("/run/systemd/system").is_dir():
        return None
    return any(Path("/etc/systemd/system").glob("*.wants/pyswarmd.service"))


def _read(path: str | Path) -> str:
    """Return "" for a file that is missing or unreadable."""
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def _run_program(name: str, *arguments: str) -> str | None:
    program = shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")
    if program is None:
        return None
    try:
        result = subprocess.run([program, *arguments], capture_output=True, timeout=PROGRAM_TIMEOUT_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError):
        return None
    return result.stdout.decode(errors="replace")
