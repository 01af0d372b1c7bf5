"""Pack the directory tree from `tree.py` as a tarball or a Debian package, with their install scripts."""

import platform
import shutil
from pathlib import Path

from pyswarm.deploy.package.programs import Interpreter, run
from pyswarm.deploy.package.python_guard import APT_CONFIG
from pyswarm.deploy.package.shell_scripts import HOME, script, write_program

_CONFFILE = "etc/pyswarm/config.toml"
_CONTROL = """\
Package: pyswarm
Version: {version}
Architecture: {architecture}
Maintainer: pyswarm <pyswarm@localhost>
Installed-Size: {kibibytes}
Depends: python{python}, libc6 (>= {glibc}), libgcc-s1, libstdc++6, libnftables1, libseccomp2, mount
Recommends: apparmor, btrfs-progs, ca-certificates, e2fsprogs, keepalived, restic
Suggests: haproxy, busybox-static, docker-registry, drbd-utils, iproute2, procps, uidmap
Section: admin
Priority: optional
Description: cluster orchestrator in the manner of Docker Swarm
 Managers that agree through Raft, and workers that run containers by
 themselves: there is no Docker, containerd, runc or etcd underneath.
"""


def tarball(program: Path, *, version: str, python: Interpreter, out: Path) -> None:
    """Write an archive of the directory `pyswarm`, with `install` and `uninstall` in it."""
    scripts = [program / "install", program / "uninstall"]
    for file in scripts:
        write_program(file, script(file.name))
    name = f"pyswarm-{version}-py{python.version}-{platform.machine()}.tar.gz"
    run(
        "tar", "--owner=root:0", "--group=root:0", "--sort=name", "-czf", out / name, "-C", program.parent, program.name
    )
    for file in scripts:
        file.unlink()


def deb(program: Path, *, version: str, python: Interpreter, out: Path) -> None:
    """Write a Debian package. `program` is moved into it."""
    root = program.with_name("deb")
    home = root / HOME.relative_to("/")
    apt_config = root / APT_CONFIG.relative_to("/")
    apt_config.parent.mkdir(parents=True)
    for directory in ("DEBIAN", "opt", "usr/bin", "usr/lib/systemd", "usr/share/doc/pyswarm", "etc/pyswarm"):
        (root / directory).mkdir(parents=True)
    program.rename(home)
    for command in (home / "bin").glob("pyswarm*"):
        (root / "usr/bin" / command.name).symlink_to(HOME / "bin" / command.name)
    (home / "share/systemd").rename(root / "usr/lib/systemd/system")
    (home / "share/CHANGELOG.md").rename(root / "usr/share/doc/pyswarm/CHANGELOG.md")
    # Not a conffile: it must be removed with the package, and be replaced without a prompt if the Python changes.
    (home / "share/apt.conf").rename(apt_config)
    shutil.copy(home / "share/config.toml", root / _CONFFILE)
    control = _CONTROL.format(
        version=debian_version(version, python.version),
        architecture=run("dpkg", "--print-architecture").strip(),
        kibibytes=run("du", "-sk", "--apparent-size", root).split()[0],
        python=python.version,
        # pip selects wheels for the build machine's C library.
        glibc=platform.libc_ver()[1],
    )
    (root / "DEBIAN/control").write_text(control)
    (root / "DEBIAN/conffiles").write_text(f"/{_CONFFILE}\n")
    for name in ("preinst", "postinst", "prerm", "postrm"):
        write_program(root / "DEBIAN" / name, script(name))
    run("chmod", "-R", "u=rwX,go=rX", root)
    run("dpkg-deb", "--root-owner-group", "-Zzstd", "-z12", "--build", root, out)


def debian_version(version: str, python: str) -> str:
    """Return a Debian version that sorts like the PEP 440 one. The same build for a later Python is an upgrade."""
    return f"{version.replace('.dev', '~dev')}-py{python}"
