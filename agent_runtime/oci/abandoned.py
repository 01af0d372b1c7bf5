"""Clean up after a `create` that was killed partway: its ID, its cgroup and perhaps a process.

A `create` process locks its claim for as long as it lives (`state.py`), so a claim that can be locked is abandoned.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress

from pyswarm.agent_runtime.oci import hooks, scope
from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup
from pyswarm.agent_runtime.oci.state import StateRoot
from pyswarm.agent_runtime.oci.status import STOPPED, oci_state


def clean(root: StateRoot, container_id: str, warn: Callable[[str], None]) -> bool:
    """Remove an abandoned claim on this id with its resources, and return whether there was one. Raises OSError."""
    with root.abandoned(container_id) as container:
        if container is None:
            return False
        if container.cgroup:
            remove_cgroup(ContainerCgroup.of(container.cgroup))
            scope.forget(container.scope, warn)
        if root.hooks_started_marker(container_id).exists():
            poststop = root.config(container_id).hooks.poststop
            hooks.run_and_warn("poststop", poststop, oci_state(container, STOPPED), warn)
        root.forget(container_id)
        return True


def remove_cgroup(cgroup: ContainerCgroup) -> None:
    """Kill all processes in a container's cgroup and remove it. Raises OSError if they do not die."""
    for pid in cgroup.processes():
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    cgroup.remove()
