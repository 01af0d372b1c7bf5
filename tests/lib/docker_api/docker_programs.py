"""Docker's programs and crun, for tests and benchmarks, and how to start a dockerd that leaves the user's alone.

They are this machine's, Debian's or Docker CE's. With PYSWARM_TEST_DOCKER=trixie, which benchmarks set for themselves,
they are Debian 13's. Those are downloaded once, with mmdebstrap and patchelf.
"""

import functools
import os
import subprocess
from pathlib import Path

from lib.util.cache import cached
from lib.vm.vm_image import Recipe, unpacked

DOCKERD = "/usr/sbin/dockerd" if Path("/usr/sbin/dockerd").exists() else "/usr/bin/dockerd"
DOCKER = ("docker", "dockerd", "containerd", "runc")
"""The programs that take part in a `docker run`."""

_VARIABLE, _DEBIAN_13 = "PYSWARM_TEST_DOCKER", "trixie"
_PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "docker-compose", "runc", "crun")
_PROGRAMS = (*DOCKER, "containerd-shim-runc-v2", "docker-proxy", "docker-buildx", "docker-compose", "crun")
_FOLDERS = ("usr/bin", "usr/sbin", "usr/libexec/docker/cli-plugins")
_HIDE_THE_USERS = """
for folder in /etc/docker /run/docker /run/containerd; do mkdir -p $folder; mount -t tmpfs hidden $folder; done
exec "$@"
"""


def use_debian_13(*peers: str) -> None:
    """Select Debian 13's programs for this process and its children, and print the versions of `peers`."""
    os.environ[_VARIABLE] = _DEBIAN_13
    for name in peers:
        print(f"peer: {_output(program(name), '--version').splitlines()[0]}", flush=True)


def program(name: str) -> str:
    """Return the command for one of these programs."""
    if folder := downloaded_programs():
        return str(folder / name)
    return {"docker": "/usr/bin/docker", "dockerd": DOCKERD}.get(name, name)


def dockerd_command() -> tuple[str, ...]:
    """dockerd finds containerd, its shim and runc on the PATH."""
    if folder := downloaded_programs():
        return ("env", f"PATH={folder}:/usr/sbin:/usr/bin", program("dockerd"))
    return (DOCKERD,)


def isolated_dockerd_command() -> tuple[str, ...]:
    """Return the command of a dockerd that sees neither the machine's daemon.json nor its containerd.

    Run it in mount and network namespaces of its own: with `--bridge=none`, dockerd deletes the link docker0. Its
    default driver under systemd with cgroup v2 would refuse a cgroup parent that is not a slice.
    """
    return ("sh", "-ec", _HIDE_THE_USERS, "sh", *dockerd_command(), "--exec-opt=native.cgroupdriver=cgroupfs")


def downloaded_programs() -> Path | None:
    """Return the folder of Debian 13's programs if they are selected. The download cannot be done under pytest."""
    return _download() if os.environ.get(_VARIABLE) == _DEBIAN_13 else None


@functools.cache
def _download() -> Path:
    root = unpacked(Recipe(_DEBIAN_13, _output("dpkg", "--print-architecture"), packages=_PACKAGES))
    return cached("container-programs", (root, _PROGRAMS), functools.partial(_copy_programs, root))


def _copy_programs(root: Path, destination: Path) -> None:
    """Copy the programs, and write the paths of their own loader and libraries into the copies.

    They then start without a wrapper, which would add to their measured time. Nor can the loader be called as a
    command, because runc and crun execute /proc/self/exe.
    """
    loader = next(root.glob("usr/lib/*-linux-gnu/ld-linux-*"))
    for name in _PROGRAMS:
        original = next(path for folder in _FOLDERS if (path := root / folder / name).exists())
        copy = destination / name
        subprocess.run(["patchelf", "--set-interpreter", loader, "--output", copy, original], check=True)
        # Unlike RUNPATH, RPATH also applies to the libraries of libraries.
        subprocess.run(["patchelf", "--force-rpath", "--set-rpath", loader.parent, copy], check=True)
        copy.chmod(0o755)


def _output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
