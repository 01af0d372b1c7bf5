"""The current process's capabilities and user namespace, read from /proc/self."""

from pathlib import Path

from pyswarm.agent_runtime.kernel import capabilities

_IDENTITY_MAP = ["0", "0", "4294967295"]


def own_capabilities(set_name: str) -> frozenset[str]:
    """Return the names in one of our sets: `CapEff`, `CapPrm`, `CapBnd`, as /proc/self/status calls them."""
    status = dict(line.split(":\t", 1) for line in Path("/proc/self/status").read_text().splitlines() if ":\t" in line)
    return capabilities.from_mask(int(status[set_name], 16))


def in_user_namespace() -> bool:
    """Whether we are in a user namespace other than the host's, so that our capabilities apply only inside it."""
    return Path("/proc/self/uid_map").read_text().split() != _IDENTITY_MAP
