"""Check that the host supports AppArmor if a process has a profile."""

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.runtime_spec import Process
from pyswarm.agent_runtime.bundle.validate import reject
from pyswarm.common.node.apparmor import HostAppArmor


def with_checked_profile(process: Process) -> Process:
    """Raise InvalidConfig rather than silently run a process with less protection than requested.

    With `unconfined`, the process keeps the caller's label, which the caller may not be allowed to leave.
    """
    if process.apparmor_profile in ("", "unconfined"):
        return replace(process, apparmor_profile="")
    if not HostAppArmor().is_enabled():
        reject("process.apparmorProfile", 'this machine has no AppArmor: remove it or set it to "unconfined"')
    return process
