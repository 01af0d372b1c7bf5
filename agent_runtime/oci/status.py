"""A container's status, read from the kernel, and the OCI state object."""

import os
import pwd
from typing import Any

from pyswarm.agent_runtime.bundle.runtime_spec import OCI_VERSION
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup
from pyswarm.agent_runtime.oci.state import Container, StateRoot
from pyswarm.common.procfs import live_start_ticks

CREATING, CREATED, RUNNING, PAUSED, STOPPED = "creating", "created", "running", "paused", "stopped"


def is_alive(process: ProcessId) -> bool:
    """Return whether this exact process is still running. A zombie does not count."""
    return live_start_ticks(process.pid) == process.start_ticks


def status_of(root: StateRoot, container: Container) -> str:
    if not is_alive(container.process):
        return STOPPED
    if ContainerCgroup.of(container.cgroup).is_frozen():
        return PAUSED
    return CREATED if root.go(container.id).exists() else RUNNING


def oci_state(container: Container, status: str) -> dict[str, Any]:
    """Return the state object of the specification, as hooks and seccomp agents get it."""
    state: dict[str, Any] = {
        "ociVersion": OCI_VERSION,
        "id": container.id,
        "pid": 0 if status == STOPPED else container.pid,
        "status": status,
        "bundle": container.bundle,
    }
    if container.annotations:
        state["annotations"] = container.annotations
    return state


def full_state(root: StateRoot, container: Container) -> dict[str, Any]:
    """Return the output of the `state` command: the specification's fields and runc's."""
    runc_fields = {"rootfs": container.rootfs, "created": container.created, "owner": container.owner}
    return {**oci_state(container, status_of(root, container)), **runc_fields}


def owner() -> str:
    """Return the calling user's name, as `list` shows it."""
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())
