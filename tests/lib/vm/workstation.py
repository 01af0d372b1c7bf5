"""A booted Debian with systemd-resolved and a sudo user who has a clone, for following the README.

Its cable leads nowhere, so apt's only source is a folder on its disk. To save emulation time, the disk already has the
compiler, and `make build` runs in a chroot before the boot. The guest installs the other Debian packages itself.
"""

import re
import shlex
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from lib.source_checks.source import ROOT
from lib.util.cache import cached
from lib.vm import terminal, vm_image
from lib.vm.machine import Machine
from lib.vm.pair import CARD, CabledMachine

from pyswarm.deploy.package.locked import node_requirements

USER = "dev"
USER_ID = 1000
CLONE = f"/home/{USER}/pyswarm"
MIRROR = "/srv/mirror"
"""Has NAME.deb for each declared package of `make lab` and `make test` that is missing, and for its dependencies."""
_TERMINAL = "/srv/terminal.py"
_COMMAND_SECONDS = 1800.0
_PACKAGES = (
    *(*vm_image.SYSTEM, "linux-image-amd64", "systemd-resolved", "libpam-systemd", "apparmor", "ca-certificates"),
    *("sudo", "git", "make", "curl", "iproute2", "nftables", "procps", "gcc", "python3-dev", "python3-venv"),
)
_FILL_DISK = """
useradd --create-home --shell /bin/bash {user}
chmod 700 ~{user}
echo '{user} ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/{user}
$(realpath /usr/bin/python3) -m venv {clone}/.venv
export PIP_CERT=/tmp/cas.pem REQUESTS_CA_BUNDLE=/tmp/cas.pem SSL_CERT_FILE=/tmp/cas.pem
{clone}/.venv/bin/pip install --quiet --no-cache-dir --no-deps --requirement /tmp/requirements.txt
chown -R {user}: {clone}

mkdir -p {mirror}
cd {mirror}
apt-get install -qq --download-only --no-install-recommends -o Dir::Cache::archives={mirror} {packages}
for download in *.deb; do
  archive=$(dpkg-deb --field $download Package).deb
  mv $download $archive
  dpkg-deb --field $archive
  printf 'Filename: ./%s\\nSize: %s\\nSHA256: %.64s\\n\\n' $archive $(stat -c %s $archive) "$(sha256sum $archive)"
done > Packages
echo 'deb [trusted=yes] copy:{mirror} ./' > /etc/apt/sources.list
"""
_ADD_CLONE = f"""
mkdir root
mount -o loop {vm_image.DISK_NAME} root
mount -t proc proc root/proc
cp -r clone/. root{CLONE}
cp {terminal.__file__} root{_TERMINAL}
chroot root env -i PATH=/usr/sbin:/usr/bin sh -euc "$1"
umount --recursive root
"""
_BUILD_AND_CONFIGURE = f"""
cd {CLONE}
chown -R {USER}: .
runuser --user {USER} -- make build .venv/.ready-for-quick-tests PREREQUISITES=installed PIP_NO_CACHE_DIR=1
runuser --user {USER} -- .venv/bin/python -m compileall -q tests/lib

# Nothing has the gateway's address. It only gives the machine a default route.
printf '%s\\n' [Match] Name={CARD} [Network] Address=192.0.2.2/24 Gateway=192.0.2.1 > /etc/systemd/network/0.network
echo 127.0.0.1 localhost vm1 > /etc/hosts
ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf

# Otherwise timers and the user's service manager would change the machine by themselves.
rm -r /etc/systemd/system/timers.target.wants /usr/lib/systemd/system/timers.target.wants
install -D /dev/null /var/lib/systemd/linger/{USER}
# Compiling Debian's own AppArmor profiles takes minutes under emulation, and so does adding BusyBox to the initramfs.
systemctl --quiet mask apparmor ldconfig
echo update_initramfs=no > /etc/initramfs-tools/update-initramfs.conf
"""


@dataclass(frozen=True)
class Workstation:
    machine: Machine

    def type(self, script: str, *, fails: bool = False, ctrl_c_when: str = "") -> str:
        """Run a script in the user's terminal, in the clone, and return all that it prints.

        Ctrl-C is pressed as soon as the shell command `ctrl_c_when` succeeds.
        """
        command = shlex.join(["python3", "-I", _TERMINAL, f"cd {CLONE}; {script}", ctrl_c_when])
        started = time.monotonic()
        result = self.machine.run("runuser", "--login", USER, "--command", command, seconds=_COMMAND_SECONDS)
        output = (result.output + result.errors).replace("\r", "")
        print(f"$ {script}\n{output}({time.monotonic() - started:.0f} s)", flush=True)

        assert (result.status != 0) == fails, f"`{script}` exited with {result.status}:\n{output}"
        assert "Traceback" not in output
        if ctrl_c_when:
            assert "^C" in output, f"`{script}` ended before `{ctrl_c_when}` succeeded"
        return output

    def deploy_example(self) -> None:
        """Type the commands of the README's quick start, and fetch the URL that they print."""
        quick_start = (ROOT / "README.md").read_text().partition("## Quick start")[2].partition("\n## ")[0]
        commands = re.findall(r"^\$ (.*)", quick_start, re.MULTILINE)
        last_line = self.type("\n".join(commands)).splitlines()[-1]
        assert last_line in quick_start
        assert "Hello from pyswarm" in self.type(f"curl --silent --show-error {last_line.split()[0]}")
        self.type("rm -r /tmp/hello")


@contextmanager
def booted_workstation(*, suite: str, commit: str) -> Iterator[Workstation]:
    """The user's clone is at this repository's `commit`."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyswarm-vm-", dir="/var/tmp")))
        disk = _prepare_disk(folder, suite=suite, commit=commit)

        cable, _loose_end = map(stack.enter_context, socket.socketpair())
        machine = CabledMachine(disk, folder, number=1, cable=cable, shown=(), memory="4G", instruction_clock=True)
        stack.callback(machine.cut_power)
        machine.switch_on()
        yield Workstation(machine)


def _prepare_disk(folder: Path, *, suite: str, commit: str) -> Path:
    """Copy the cached disk into the folder, and build the commit on the copy."""
    clone = folder / "clone"
    subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
    subprocess.run(["git", "-C", clone, "checkout", "--quiet", "--detach", commit], check=True)

    cached_disk = vm_image.debian(_recipe(suite, clone))
    subprocess.run(["cp", cached_disk, *vm_image.boot_files(cached_disk), folder], check=True)

    isolated = ("unshare", "--mount", "--net", "--pid", "--kill-child")
    subprocess.run([*isolated, "sh", "-euc", _ADD_CLONE, "sh", _BUILD_AND_CONFIGURE], cwd=folder, check=True)
    return folder / vm_image.DISK_NAME


def _recipe(suite: str, clone: Path) -> vm_image.Recipe:
    requirements = node_requirements(clone, ["pip", "grpcio-tools", "[test]"])
    lock = cached("requirements", requirements, lambda folder: (folder / "requirements.txt").write_text(requirements))

    listing = [clone / "deploy/install-prerequisites.sh", "--list", "--node", "--lab", "--tutorial", "--tests"]
    packages = set(subprocess.check_output(listing, text=True).split())
    packages.discard("busybox")  # listed if this machine has it
    script = _FILL_DISK.format(user=USER, clone=CLONE, mirror=MIRROR, packages=" ".join(sorted(packages)))

    hooks = (
        f"copy-in {lock}/requirements.txt /tmp",
        f'cp {ssl.get_default_verify_paths().cafile} "$1/tmp/cas.pem"',  # for networks whose proxy intercepts TLS
        'cp --remove-destination /etc/resolv.conf /etc/hosts "$1/etc"',  # systemd-resolved does not run yet
        f'chroot "$1" env -u APT_CONFIG sh -euc {shlex.quote(script)}',
    )
    return vm_image.Recipe(suite, "amd64", packages=_PACKAGES, hooks=hooks)
