"""Turn facts about the machine into findings: kernel, cgroups, disks, DNS, and other software on it (pure)."""

from collections.abc import Iterable, Iterator
from itertools import takewhile

from pyswarm.cli.doctor.facts import AppArmorFacts, Disk, Facts, Machine
from pyswarm.cli.library.path_checks.facts import Finding, Level
from pyswarm.common.values.system_packages import install_advice
from pyswarm.proto.errors import DISK_FULL_REMEDY
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE

MIB = 1024**2
FULL_BYTES = 20 * MIB
"""A disk with less free space counts as full, because a manager reserves 16 MiB whenever it starts."""
LOW_BYTES = 1024 * MIB
LOW_INODES = 10_000

MESH_KERNEL = (5, 16)
NEWER_KERNEL_REMEDY = "Boot a newer kernel. On Ubuntu 22.04: `apt install linux-generic-hwe-22.04`, then reboot."

FEATURES: dict[str, tuple[Level, str]] = {
    "overlay": ("error", "no container can start"),
    "seccomp": ("error", "no container can start"),
    "veth": ("error", "containers have no network"),
    "bridge": ("error", "containers have no network"),
    "nf_tables": ("error", "containers have no network"),
    "vxlan": ("warning", "this node cannot join overlay networks"),
    "wireguard": ("warning", "this node cannot encrypt its traffic to other nodes"),
}
"""The severity and the consequence of each missing feature."""

_PACKAGES = {"libnftables.so.1": "libnftables1", "libseccomp.so.2": "libseccomp2"}
UNSUPPORTED_FILE_SYSTEMS = ("overlay", "nfs", "nfs4", "cifs", "smb3", "vfat", "9p")
"""Overlayfs cannot use these file systems for a container's writable layer."""
_TIME_DAEMONS = frozenset({"chronyd", "systemd-timesyn", "ntpd", "ntpd-rs", "ntp-daemon", "openntpd", "phc2sys"})
"""Process names as the kernel reports them: at most 15 characters."""
_NAMES_SHOWN = 5


def machine_findings(facts: Facts) -> Iterator[Finding]:
    """Yield at least one finding for each subject."""
    machine = facts.machine
    if not machine.is_root:
        yield Finding(
            "root", "warning", "not running as root: the node and firewalls were not checked", machine.sudo_remedy
        )
    free_space = "; ".join(f"{disk.free_bytes / 1024**3:.1f} GiB free at {disk.path}" for disk in machine.disks)
    checks: Iterable[tuple[Finding, Iterable[Finding]]] = (
        (Finding("kernel", "ok", f"Linux {machine.kernel}"), kernel_findings(machine)),
        (Finding("cgroups", "ok", "memory, cpu and pids can be limited"), cgroup_findings(machine)),
        (Finding("disk", "ok", free_space), (finding for disk in machine.disks for finding in _disk(disk, facts))),
        (
            Finding("names", "ok", f"{machine.hostname} uses the name servers {', '.join(machine.dns_servers)}"),
            _names(machine),
        ),
        (Finding("ports", "ok", "no other program uses the cluster's ports"), _ports(facts)),
        (Finding("neighbours", "ok", "no other container engine is running"), _other_software(machine)),
        (Finding("firewall", "ok", "no nftables chain drops input or output by default"), _firewalls(facts)),
    )
    if facts.node.engine_address:
        # The other checks apply only to pyswarm's own runtime and networks.
        checks = (check for check in checks if check[0].check in ("disk", "names"))
    for ok_finding, problems in checks:
        yield from list(problems) or [ok_finding]
    if not facts.node.engine_address:
        yield from selinux_findings(machine)
    if machine.programs.isdisjoint(_TIME_DAEMONS):
        remedy = "Install chrony or systemd-timesyncd, unless this machine shares its host's clock."
        yield Finding("clock", "note", "no time synchronization daemon is running", remedy)
    if machine.offline_reason:
        yield Finding("internet", "note", "no outside image or package can be fetched", machine.offline_reason)
    if machine.settings_error is not None:
        yield Finding("settings", "error", *machine.settings_error)


def kernel_findings(machine: Machine) -> Iterator[Finding]:
    for name, (level, consequence) in FEATURES.items():
        if machine.features.get(name) is False:
            yield Finding("kernel", level, f"the kernel has no {name}: {consequence}", kernel_remedy(machine))
    if machine.features.get("bridge_filter") is False:
        message = "the kernel has no NF_TABLES_BRIDGE: containers cannot join overlay or user-defined networks"
        yield Finding("kernel", "warning", message, kernel_remedy(machine))
    if unknown := [name for name in FEATURES if machine.features.get(name) is None]:
        message = f"cannot determine whether Linux {machine.kernel} has {', '.join(unknown)}"
        yield Finding(
            "kernel", "note", message, "A node tries to load them when it joins; run this again after joining."
        )
    digits = ["".join(takewhile(str.isdecimal, part)) for part in machine.kernel.split(".")[:2]]
    has_egress = machine.features.get("egress")
    if has_egress is None:  # the version is only a hint: RHEL's 5.14 has the hook
        has_egress = not all(digits) or tuple(map(int, digits)) >= MESH_KERNEL
    if not has_egress:
        message = f"Linux {machine.kernel} lacks the egress hook of 5.16: this node may be left out of the routing mesh"
        yield Finding("kernel", "warning", message, NEWER_KERNEL_REMEDY)
    for library, package in _PACKAGES.items():
        if machine.libraries is not None and library not in machine.libraries:
            yield Finding("libraries", "error", f"{library} is not installed", install_advice(package))


def kernel_remedy(machine: Machine) -> str:
    """Return how to get a kernel with all features. WSL2 boots Microsoft's kernel, whatever the distribution."""
    if "microsoft" in machine.kernel.lower():
        return "Use a virtual machine, or build WSL2's kernel with that option and name it as `kernel` in .wslconfig."
    return "Install the modules of the running kernel, or boot the distribution's own kernel."


def cgroup_findings(machine: Machine) -> Iterator[Finding]:
    if missing := [name for name in ("memory", "cpu", "pids") if name not in machine.controllers]:
        yield Finding(
            "cgroups",
            "error",
            f"missing cgroup controllers: {', '.join(missing)}",
            "Mount cgroup v2 on /sys/fs/cgroup, and remove cgroup_disable= from the kernel command line; a Raspberry "
            "Pi needs cgroup_enable=memory there.",
        )


def selinux_findings(machine: Machine) -> Iterator[Finding]:
    if machine.enforces_selinux:
        yield Finding(
            "selinux",
            "note",
            "SELinux is enforcing, but does not confine containers: they get no labels, and run in pyswarmd's domain",
            "If something fails with 'Permission denied', look for a denial: `ausearch -m avc -ts recent`.",
        )


def _disk(disk: Disk, facts: Facts) -> Iterator[Finding]:
    space_left = f"{disk.free_bytes // MIB} MiB are left at {disk.path}"
    holds_images = disk is facts.machine.disks[0] and not facts.node.engine_address
    if disk.is_read_only:
        remedy = "Check `dmesg` for a disk failure; otherwise remount it read-write."
        yield Finding("disk", "error", f"the disk of {disk.path} is read-only", remedy)
    elif disk.free_inodes == 0:
        yield Finding("disk", "error", f"no inodes are left at {disk.path}", DISK_FULL_REMEDY)
    elif disk.free_bytes < (FULL_BYTES if holds_images else MIB):
        yield Finding("disk", "error", space_left, DISK_FULL_REMEDY)
    elif holds_images and disk.free_bytes < LOW_BYTES:
        yield Finding("disk", "warning", space_left, DISK_FULL_REMEDY)
    elif holds_images and disk.free_inodes is not None and disk.free_inodes < LOW_INODES:
        yield Finding("disk", "warning", f"{disk.free_inodes} inodes are left at {disk.path}", DISK_FULL_REMEDY)
    remedy = f"Mount a local disk with ext4, xfs or btrfs at {disk.path}."
    if holds_images and disk.kind in UNSUPPORTED_FILE_SYSTEMS:
        yield Finding("disk", "error", f"{disk.path} is on {disk.kind}, where containers cannot write", remedy)
    if holds_images and disk.kind == "tmpfs":
        yield Finding("disk", "warning", f"{disk.path} is on tmpfs: keys and volumes are lost on reboot", remedy)


def _names(machine: Machine) -> Iterator[Finding]:
    if not machine.dns_servers:
        message = "/etc/resolv.conf has no name server: registries and external names cannot be resolved"
        yield Finding("names", "warning", message, "Add a line `nameserver ADDRESS`, or configure DHCP to set one.")
    if machine.hostname.partition(".")[0] in ("", "localhost", "(none)"):
        message = f'the hostname "{machine.hostname}" does not distinguish this machine from other nodes'
        yield Finding("names", "warning", message, "`hostnamectl set-hostname NAME`")


def _ports(facts: Facts) -> Iterator[Finding]:
    machine, node = facts.machine, facts.node
    if not machine.is_root:
        return  # the ports may belong to this node's own daemons
    in_use = [str(port) for port in (node.port, node.port + 1, facts.raft_port) if port in machine.tcp_ports]
    if in_use and not (node.daemons or {}).get("pyswarm-manager", node.daemons is None and node.role == "manager"):
        command = "pyswarm node update --advertise-addr :3377 --raft-port 8946 self"
        flags = "--listen-addr 0.0.0.0:3377 --raft-port 8946"
        other_ports = f"`{command}`" if node.role else f"pass `{flags}` to init or join"
        yield Finding(
            "ports",
            "error" if node.role == "manager" else "warning",
            f"another program listens on tcp {', '.join(in_use)}: this machine cannot be a manager",
            f"Docker's swarm mode uses 2377 and 7946. To run beside it, choose other ports: {other_ports}."
            if "dockerd" in machine.programs
            else f"Run `ss -ltnp` to find it, or choose other ports: {other_ports}.",
        )
    in_use = [str(port) for port in (facts.data_path_port, facts.data_path_port + 1) if port in machine.udp_ports]
    if in_use and not node.role:
        yield Finding(
            "ports",
            "warning",
            f"udp {', '.join(in_use)} is in use, and the cluster can share it only with Docker's overlay networks",
            "Run `ss -lunp` and `ip -d link` to see what uses it, or create the cluster with a different "
            "`--data-path-port`.",
        )


def _other_software(machine: Machine) -> Iterator[Finding]:
    if "dockerd" in machine.programs:
        message = "Docker is running: its containers use memory and ports that the scheduler does not account for"
        yield Finding("neighbours", "note", message, "Avoid publishing the ports that Docker's containers use.")
    if not machine.programs.isdisjoint(("kubelet", "k3s-server", "k3s-agent")):
        message = "Kubernetes is running: it and pyswarm allocate the same memory, and both rewrite packets"
        yield Finding("neighbours", "warning", message, "Run them on separate machines.")
    if "docker-registry" in machine.programs and 5000 in machine.tcp_ports:
        message = "Debian's docker-registry is running; by default, anyone can access it on port 5000"
        yield Finding(
            "neighbours", "warning", message, "If you do not need it: `systemctl disable --now docker-registry`"
        )


def _firewalls(facts: Facts) -> Iterator[Finding]:
    machine, port = facts.machine, facts.node.port
    filters = {"firewalld"} & machine.programs
    filters |= {f"table {chain.family} {chain.table}" for chain in machine.default_drop_chains or ()}
    if filters:
        yield Finding(
            "firewall",
            "note",
            f"this machine's packets are filtered by {', '.join(sorted(filters))}",
            f"Between nodes allow tcp {facts.layers_port}, udp {facts.data_path_port} and {facts.data_path_port + 1}, "
            f"and to managers tcp {port}, {port + 1} and {facts.raft_port}. Run this on another node to test them. "
            f"Volumes with `standby: sync` also need udp {facts.layers_port}, and all input from the link pswsync.",
        )
    if machine.default_drop_chains is None:
        yield Finding(
            "firewall", "note", "the nftables rules were not checked", "This requires root and the nft program."
        )


def apparmor_findings(apparmor: AppArmorFacts | None) -> Iterator[Finding]:
    if apparmor is None:
        return
    if apparmor.obstacle is not None:
        message = f"AppArmor is on, but containers get no profile: {apparmor.obstacle.message}"
        if apparmor.has_host_profiles:
            message += "\nThe machine's own profiles attach to programs in containers, and may break them."
        yield Finding(
            "apparmor", "warning" if apparmor.has_host_profiles else "note", message, apparmor.obstacle.remedy
        )
        return
    yield Finding("apparmor", "ok", f"new containers get the profile {DEFAULT_APPARMOR_PROFILE}")
    if names := apparmor.containers_without_profile:
        more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
        yield Finding(
            "apparmor",
            "note",
            f"running without their profile: {', '.join(names[:_NAMES_SHOWN])}{more}",
            "They were started before it was loaded, or it was unloaded since. Run `pyswarm restart CONTAINER` or "
            "`pyswarm service update --force SERVICE`.",
        )
