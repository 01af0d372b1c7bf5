"""Read the state of AppArmor on this machine, and decide whether containers can get the default profile.

Shared by the runtime, which loads the profile (`agent_runtime/container/apparmor.py`), and `pyswarm doctor`.
"""

import shutil
from pathlib import Path

from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.common.values.system_packages import install_advice
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE, UNCONFINED

PARSER = "apparmor_parser"


class HostAppArmor:
    """Access to AppArmor's kernel files and its parser under `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._profiles = root / "sys/kernel/security/apparmor/profiles"

    def is_enabled(self) -> bool:
        """Whether containers can have profiles here. A rootless node can neither list nor load any."""
        if in_user_namespace():
            return False
        try:
            return (self._root / "sys/module/apparmor/parameters/enabled").read_bytes().startswith(b"Y")
        except OSError:
            return False

    def loaded_profiles(self) -> frozenset[str] | None:
        """Return None if securityfs is not mounted, or if this process may not manage profiles."""
        try:
            lines = self._profiles.read_text(errors="replace").splitlines()
        except OSError:
            return None
        return frozenset(line.rpartition(" (")[0] for line in lines)

    def label_of(self, pid: int | str) -> str | None:
        """Return `unconfined` or `PROFILE (MODE)`; None if the process has exited."""
        try:
            return (self._root / f"proc/{pid}/attr/apparmor/current").read_text(errors="replace").strip()
        except OSError:
            return None

    def parser(self) -> str | None:
        directories = ("usr/local/sbin", "usr/sbin", "sbin", "usr/bin")
        return shutil.which(PARSER, path=":".join(str(self._root / directory) for directory in directories))


def confining_profile(label: str | None) -> str:
    """Return the profile that restricts a process with this label, or "".

    AppArmor 4 gives many programs a profile in the mode `unconfined`, which only names them and their children.
    """
    name, _, mode = (label or UNCONFINED).partition(" (")
    return "" if UNCONFINED in (name, mode.removesuffix(")")) else name


def find_obstacle(*, loaded: frozenset[str] | None, has_parser: bool, daemon_profile: str) -> Problem | None:
    if daemon_profile:
        # With no_new_privs, the kernel refuses the execve by which a confined process would change its profile.
        return Problem(
            f"the runtime is itself confined by the profile {daemon_profile}, which containers inherit",
            "Start pyswarmd without a profile, for example through its systemd unit.",
        )
    if loaded is None:
        return Problem(
            "/sys/kernel/security/apparmor/profiles cannot be read",
            "Run `mount -t securityfs securityfs /sys/kernel/security`. In a container, its host must allow that.",
        )
    if not has_parser and DEFAULT_APPARMOR_PROFILE not in loaded:
        return Problem(f"{PARSER} is not installed", install_advice("apparmor"))
    return None
