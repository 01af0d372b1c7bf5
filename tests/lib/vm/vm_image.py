"""The disks that virtual machines start from: Debian as mmdebstrap makes it, with nothing of pyswarm.

Each is cached by its recipe, and made again every 30 days. A disk serves user-mode Linux, which brings its own kernel,
and QEMU, for which Debian's kernel lies beside it.
"""

import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from lib.util.cache import cached_download, file_digests
from lib.vm.user_emulation import run_with_arm64_emulation

ADDRESS = "10.78.0.11"
SUITE = "bookworm"
DISK_BYTES = 4 << 30
DISK_NAME = "disk.ext4"
ACCEPT_LAGGING_MIRROR = '--aptopt=Acquire::Check-Valid-Until "false"'
"""The index of Debian testing expires after a week, which a mirror can lag behind. The signature is still checked."""


@dataclass(frozen=True)
class Recipe:
    suite: str
    architecture: str
    """Debian's name for it."""
    packages: tuple[str, ...]
    disabled_units: tuple[str, ...] = ()
    """Debian enables them; a test that wants one starts it."""
    hooks: tuple[str, ...] = ()
    """Further customize hooks of mmdebstrap. They run on this machine, with its network; `$1` is the new root."""


SYSTEM = ("systemd", "systemd-sysv", "udev", "dbus", "kmod", "qemu-guest-agent", "initramfs-tools")
_NODE = ("python3", "iproute2", "libnftables1", "libseccomp2", "procps", "ca-certificates")
DEBIAN_12 = Recipe(
    SUITE,
    "amd64",
    packages=(
        *(*SYSTEM, *_NODE, "linux-image-amd64", "btrfs-progs", "e2fsprogs"),
        # Ordinary users' sessions.
        *("uidmap", "dbus-user-session", "libpam-systemd"),
        # Clients of `pyswarm-oci`.
        *("podman", "docker.io", "slirp4netns"),
        # Programs that share the network with pyswarm, and tools to inspect it.
        *("nftables", "ufw", "firewalld", "netplan.io", "wireguard-tools", "curl"),
    ),
    disabled_units=(
        *("docker.service", "docker.socket", "containerd.service", "podman.socket", "podman-restart.service"),
        "firewalld.service",
    ),
)
DEBIAN_13 = Recipe(
    "trixie",
    "amd64",
    packages=(
        *(*SYSTEM, *_NODE, "linux-image-amd64", "btrfs-progs", "e2fsprogs", "restic"),
        *("apparmor", "rsyslog", "nftables", "curl"),
    ),
    disabled_units=("rsyslog.service",),
)
DEBIAN_12_DRBD = Recipe(
    SUITE,
    "amd64",
    packages=(
        *(*SYSTEM, *_NODE, "linux-image-amd64", "btrfs-progs", "e2fsprogs", "drbd-utils"),
        *("nftables", "ufw", "wireguard-tools", "socat"),
    ),
)


def arm64(suite: str) -> Recipe:
    """Return a recipe with the kernel of Debian's cloud images, which is small. Every package costs emulation time."""
    return Recipe(suite, "arm64", packages=(*SYSTEM, *_NODE, "linux-image-cloud-arm64"))


_SMALL_INITRD = """\
mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"
echo MODULES=list > "$1/etc/initramfs-tools/conf.d/small"
printf '%s\\n' virtio_pci virtio_blk crc32c_generic ext4 > "$1/usr/share/initramfs-tools/modules.d/disk"
"""
"""With all drivers it takes a minute to make, and an emulated processor long to unpack."""
FILES = {
    "etc/fstab": """\
/dev/ubda / ext4 defaults,noatime 0 1
none /usr/lib/modules hostfs ro,/usr/lib/uml/modules 0 0
""",
    "etc/systemd/network/lan.netdev": "[Match]\nKernelCommandLine=root=/dev/ubda\n[NetDev]\nName=lan\nKind=dummy\n",
    "etc/systemd/network/lan.network": f"[Match]\nName=lan\n[Network]\nAddress={ADDRESS}/24\n",
    "etc/systemd/system/commands.service": """\
[Unit]
Description=Runs what it is told to over the second serial line
DefaultDependencies=no
After=systemd-remount-fs.service

[Service]
ExecStart=/usr/sbin/qemu-ga --method=isa-serial --path=/dev/ttyS1
Restart=always

[Install]
WantedBy=sysinit.target
""",
}


def debian(recipe: Recipe = DEBIAN_12) -> Path:
    """Return the disk, making it if there is none. Needs root; takes minutes the first time."""
    entry = cached_download(
        f"disk-{recipe.suite}-{recipe.architecture}",
        (recipe, file_digests([__file__])),
        lambda folder: _make(recipe, root=folder / "root", disk=folder / DISK_NAME),
    )
    return entry / DISK_NAME


def unpacked(recipe: Recipe) -> Path:
    """Return a cached folder with the files of the packages and of their dependencies. No program of theirs runs."""
    command = ["mmdebstrap", "--quiet", "--variant=extract", "--skip=check/qemu"]
    command += [f"--architectures={recipe.architecture}", f"--include={','.join(recipe.packages)}"]
    if recipe.suite == "testing":
        command.append(ACCEPT_LAGGING_MIRROR)
    command.append(recipe.suite)
    name = f"files-{recipe.suite}-{recipe.architecture}"
    return cached_download(name, command, lambda root: subprocess.run([*command, root], check=True))


def root_archive(suite: str, packages: Sequence[str], *, refresh_days: int = 30) -> Path:
    """Return a cached tar archive of a minimal Debian with apt and these packages. Needs root and a mirror."""
    command = ["mmdebstrap", "--quiet", "--mode=root", "--variant=apt", "--dpkgopt=force-unsafe-io"]
    if suite == "testing":
        command.append(ACCEPT_LAGGING_MIRROR)
    command += [f"--include={','.join(packages)}", suite]

    def build(folder: Path) -> None:
        subprocess.run([*command, folder / "root.tar"], check=True)

    return cached_download(f"root-{suite}", command, build, refresh_days=refresh_days) / "root.tar"


def boot_files(disk: Path) -> tuple[Path, Path]:
    """Return the kernel that is installed on a disk, and its initrd."""
    return disk.with_suffix(".vmlinuz"), disk.with_suffix(".initrd")


def _make(recipe: Recipe, *, root: Path, disk: Path) -> None:
    _bootstrap(recipe, root)
    for name, content in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    (root / "etc/hostname").write_text("vm\n")
    (root / "etc/machine-id").write_text("")
    for name, copy in zip(("vmlinuz", "initrd.img"), boot_files(disk), strict=True):
        shutil.copyfile(root / name, copy)
    with disk.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-F", "-d", root, disk], check=True)
    shutil.rmtree(root)


def _bootstrap(recipe: Recipe, root: Path) -> None:
    unit = "etc/systemd/system/commands.service"
    options = [
        "--mode=root", "--variant=minbase", f"--architectures={recipe.architecture}",
        f"--include={','.join(recipe.packages)}", "--dpkgopt=force-unsafe-io",
        *(f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("man", "doc", "locale")),
        f"--setup-hook={_SMALL_INITRD}",
        '--customize-hook=chroot "$1" systemctl --quiet enable systemd-networkd',
        f'--customize-hook=ln -s /{unit} "$1/etc/systemd/system/sysinit.target.wants/"',
        *(f'--customize-hook=chroot "$1" systemctl --quiet disable {name}' for name in recipe.disabled_units),
        *(f"--customize-hook={hook}" for hook in recipe.hooks),
    ]  # fmt: skip
    if recipe.suite == "testing":
        options.append(ACCEPT_LAGGING_MIRROR)
    command = ["mmdebstrap", *options, recipe.suite, str(root)]
    if recipe.architecture == "arm64":
        # Unpacked, not installed: Debian 12's package with a static emulator registers it for the whole host.
        emulator = unpacked(Recipe("trixie", "amd64", packages=("qemu-user",))) / "usr/bin/qemu-aarch64"
        done = run_with_arm64_emulation([*command, "--skip=check/qemu"], emulator=emulator)
    else:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"mmdebstrap failed for {recipe.suite} {recipe.architecture}: {done.stderr[-2000:]}")
