"""Decide which changes of a workstation are allowed: those in docs/reference/labs.md, and those of any login."""

import re
from fnmatch import fnmatchcase

from lib.source_checks.source import ROOT
from lib.vm.machine import Machine
from lib.vm.machine_state import Difference, differences
from lib.vm.workstation import CLONE, MIRROR, USER, USER_ID

_HOME = f"/home/{USER}"
_OF_ANY_LOGIN = ("/var/log/journal/*", "/run/systemd/*", "/run/sudo*", "/run/utmp")
_OF_KERNEL_MODULES = ("/run/udev/*", "/dev/char/*", "/dev/block/*", "/dev/loop*", "/dev/disk/*")
_OF_APT = (
    *("/var/lib/apt/*", "/var/cache/apt/*", "/var/log/apt/*", "/var/lib/dpkg/*", "/var/log/dpkg.log"),
    *("/var/cache/debconf/*", "/var/lib/systemd/deb-systemd-helper-enabled/*", "/var/log/alternatives.log"),
    *("/etc/ld.so.cache", "/var/cache/ldconfig/*", "/etc/passwd*", "/etc/group*", "/etc/shadow*", "/etc/gshadow*"),
    *("/var/log/lastlog", "/var/log/faillog", "/run/adduser"),
)
_ALTERNATIVES = "/etc/alternatives/"
_SERVICES = "(docker-registry|haproxy|redis|redis-server)"
_OF_PACKAGE_SCRIPTS = re.compile(rf"/(var/lib|var/log|run)/{_SERVICES}(/dev)?|/etc/rc.\.d/K\d+{_SERVICES}")


def undocumented_leftovers(machine: Machine) -> list[str]:
    """Return the differences from the recorded state that are not allowed."""
    changes = differences(machine)
    declared = {name.removesuffix(".deb") for name in machine.check("ls", MIRROR).split()}
    packages = {change.name for change in changes if change.kind == "package"} & declared
    listing = machine.check("dpkg-query", "--listfiles", *packages) if packages else ""
    # Packages list some files below /bin and /lib, which are links into /usr.
    package_files = {prefix + path for path in listing.splitlines() for prefix in ("", "/usr")}
    documented = _documented_paths()

    def is_allowed(change: Difference) -> bool:
        if change.kind == "file":
            return change.name in package_files or _is_allowed_file(change, documented)
        return not change.before and _is_allowed_addition(change, packages)

    return [str(change) for change in changes if not is_allowed(change)]


def _documented_paths() -> list[str]:
    section = (ROOT / "docs/reference/labs.md").read_text().partition("## What remains")[2].partition("\n## ")[0]
    return [path.replace("~", _HOME) for path in re.findall(r"`([/~][^`]+)`", section)]


def _is_allowed_file(change: Difference, documented: list[str]) -> bool:
    path = change.name
    if path.startswith(_HOME) and any(f" {USER_ID}:{USER_ID} " not in details for details in change.after):
        return False
    if any(fnmatchcase(path, pattern) for pattern in (f"{CLONE}/*", *_OF_ANY_LOGIN, *_OF_APT, *_OF_KERNEL_MODULES)):
        return True

    if change.before:
        return False

    # A documented path includes the folders that lead to it.
    is_documented = any(fnmatchcase(path, pattern) or pattern.startswith(f"{path}/") for pattern in documented)
    is_alternative = path.startswith(_ALTERNATIVES) or _ALTERNATIVES in change.after[0]
    return is_documented or is_alternative or bool(_OF_PACKAGE_SCRIPTS.fullmatch(path))


def _is_allowed_addition(change: Difference, packages: set[str]) -> bool:
    match change.kind:
        case "package":
            return change.name in packages and change.after[0].endswith(" installed")
        case "user" | "group":
            return bool(re.fullmatch(_SERVICES, change.name))
        case "module":
            return change.name != "br_netfilter"  # it would apply the machine's firewall to its bridges
        case "sysctl" | "controller":  # a new sysctl comes with a module
            return True
        case "apparmor-profile":
            return change.name.startswith("pyswarm-")
        case _:
            return False
