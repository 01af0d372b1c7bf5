"""Spell the command that installs system packages, for remedies (pure).

A remedy is often read on another machine than the one it is about, so it names both apt and dnf.
"""

from typing import Final

DRBD_MODULE_ADVICE: Final = (
    "Debian's kernel has DRBD. On Ubuntu, run `apt install linux-modules-extra-$(uname -r)` to add it."
)

_DNF_NAMES: Final = {
    "busybox-static": "busybox",
    "dbus-user-session": "dbus",
    "docker-registry": "docker-distribution",
    "iproute2": "iproute",
    "libnftables1": "nftables",
    "libseccomp2": "libseccomp",
    "mount": "util-linux",
    "nfs-common": "nfs-utils",
    "uidmap": "shadow-utils",
}
_APT_ONLY: Final = frozenset({"apparmor"})
_RECOMMENDS_MAIL_SERVER: Final = "drbd-utils"


def install_advice(*packages: str) -> str:
    """Return the alternative commands, each in backticks. `packages` are Debian's names."""
    option = "--no-install-recommends " if _RECOMMENDS_MAIL_SERVER in packages else ""
    apt = f"`apt install {option}{' '.join(packages)}`"
    if _APT_ONLY.intersection(packages):
        return apt
    return f"{apt} or `dnf install {' '.join(_DNF_NAMES.get(name, name) for name in packages)}`"
