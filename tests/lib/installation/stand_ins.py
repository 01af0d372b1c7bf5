"""Build small Debian packages that stand in for what a user has installed, and install them in a throw-away machine.

Docker CE's stand-ins have the conflicts and the paths of the real packages, as Docker's repositories
docker-ce-packaging and containerd-packaging define them. Their programs only print the package's name.
"""

import shlex
from dataclasses import dataclass

from lib.installation.bare_machine import BareMachine


@dataclass(frozen=True)
class StandIn:
    name: str
    relations: tuple[str, ...] = ()
    """Lines of its control file."""
    programs: tuple[str, ...] = ()
    service: str = ""
    """Enabled and restarted on installation, as by Debian's packages."""
    version: str = "1"


_CONFLICTS_WITH_DEBIANS = "Conflicts: docker (<< 1.5~), docker-engine, docker.io"
_PLUGINS = "/usr/libexec/docker/cli-plugins"
DOCKER_CE = (
    StandIn(
        "containerd.io",
        tuple(f"{field}: containerd, runc" for field in ("Provides", "Conflicts", "Replaces")),
        ("/usr/bin/containerd", "/usr/bin/containerd-shim-runc-v2", "/usr/bin/ctr", "/usr/bin/runc"),
        service="containerd",
        version="1.7.27",
    ),
    StandIn("docker-ce-cli", (_CONFLICTS_WITH_DEBIANS,), ("/usr/bin/docker",), version="5:28.0.0"),
    StandIn(
        "docker-ce",
        ("Depends: containerd.io (>= 1.7.27), docker-ce-cli, iptables", _CONFLICTS_WITH_DEBIANS),
        ("/usr/bin/dockerd", "/usr/bin/docker-proxy", "/usr/libexec/docker/docker-init"),
        service="docker",
        version="5:28.0.0",
    ),
    StandIn("docker-buildx-plugin", ("Replaces: docker-ce-cli",), (f"{_PLUGINS}/docker-buildx",)),
    StandIn(
        "docker-compose-plugin",
        tuple(f"{field}: docker-compose" for field in ("Conflicts", "Replaces", "Breaks")),
        (f"{_PLUGINS}/docker-compose",),
    ),
)
REAL_PACKAGES = ("iptables-persistent", "busybox")
"""They conflict with ufw and busybox-static."""

_UNIT = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
_POSTINST = """#!/bin/sh -e
deb-systemd-helper enable {service}.service
if [ -d /run/systemd/system ]; then systemctl daemon-reload; deb-systemd-invoke restart {service}.service; fi
"""


def install_stand_ins(machine: BareMachine) -> None:
    """Install `DOCKER_CE` and `REAL_PACKAGES`. The latter are downloaded."""
    folder = "/var/tmp/stand-ins"
    packages = f"init-system-helpers {' '.join(REAL_PACKAGES)} {folder}/*.deb"
    install = f"DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends {packages}"
    machine.shell(build_script(folder, *DOCKER_CE))
    # A FreshMachine has a network of its own.
    download = machine.download if type(machine) is BareMachine else machine.check
    download("sh", "-ec", f"apt-get update -qq; {install} --download-only")
    machine.shell(f"{install}; rm -r {folder}")


def build_script(folder: str, *packages: StandIn) -> str:
    """Return a shell script that makes `folder` a flat apt repository of these packages."""
    lines = [f"mkdir -p {folder}", f"cd {folder}", "umask 022"]
    for package in packages:
        archive = f"{package.name}.deb"
        for path, text in _files(package).items():
            mode = "755" if text.startswith("#!") else "644"
            lines.append(f"printf %s {shlex.quote(text)} > file; install -D -m {mode} file tree{path}")
        lines += [
            "(cd tree; find * -type f ! -path 'DEBIAN/*' -exec md5sum {} + > DEBIAN/md5sums)",
            f"dpkg-deb --build -Znone tree {archive} > /dev/null",
            "cat tree/DEBIAN/control >> Packages",
            f"printf 'Filename: ./{archive}\\nSize: %s\\nSHA256: %.64s\\n\\n' "
            f'$(stat -c %s {archive}) "$(sha256sum {archive})" >> Packages',
            "rm -r file tree",
        ]
    return "\n".join(("(", *lines, ")"))


def _files(package: StandIn) -> dict[str, str]:
    control = (
        *(f"Package: {package.name}", f"Version: {package.version}", "Architecture: all", *package.relations),
        *("Maintainer: tests <tests@localhost>", "Description: a stand-in"),
    )
    files = {"/DEBIAN/control": "\n".join(control) + "\n"}
    files |= dict.fromkeys(package.programs, f"#!/bin/sh\necho {package.name}\n")
    if package.service:
        files[f"/usr/lib/systemd/system/{package.service}.service"] = _UNIT
        files["/DEBIAN/postinst"] = _POSTINST.format(service=package.service)
    return files
