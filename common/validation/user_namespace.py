"""Decide whether a task or a standalone container can run in a user namespace (pure).

The runtime enters the user namespace last, so the container's other namespaces still belong to the node's root.
"""

from collections.abc import Iterator
from typing import Final

from pyswarm.common.rules.node_support.windows import runs_only_on_windows
from pyswarm.common.values.capability_names import DEFAULT_CAPABILITIES
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import AUTO, OF_THE_NODE, USER_NAMESPACE_IDS, Confinement
from pyswarm.proto.model.spec import ContainerSpec, TaskSpec, containers_of, files_of, uses_host_network

_ID_MAX: Final = USER_NAMESPACE_IDS - 1
_CAPABILITIES: Final = DEFAULT_CAPABILITIES | {"DAC_READ_SEARCH", "SYS_PTRACE"}
"""The two that are not default act on the container's own files and processes, so they keep their effect."""
_REMEDY: Final = (
    "Change that, or run without a user namespace: `userns_mode: host`, --userns host or `hostUsers: true`."
)


def user_namespace_problems(task: TaskSpec) -> Iterator[Problem]:
    if task.container_spec.user_namespace == AUTO:
        for conflict in user_namespace_conflicts(task):
            yield Problem(f"a user namespace cannot be combined with {conflict}", _REMEDY)


def user_namespace_conflicts(task: TaskSpec) -> list[str]:
    """Return what keeps the task out of a user namespace, whether or not it asks for one: "SETTING, which ..."."""
    conflicts = [conflict for container in containers_of(task) for conflict in _container_conflicts(container)]
    if uses_host_network(task):
        conflicts.append("the host's network, which gives access to the node")
    if runs_only_on_windows(task):
        conflicts.append("Windows containers, which have none")
    if any(companion.container_spec.user_namespace == OF_THE_NODE for companion in task.companions):
        conflicts.append("a sidecar or init container that opts out of it, since a task's containers share it")
    if _is_unmapped(task.fs_group):
        conflicts.append(f"fs_group {task.fs_group}, since it has only the IDs 0 to {_ID_MAX}")
    return list(dict.fromkeys(conflicts))


def _container_conflicts(container: ContainerSpec) -> Iterator[str]:
    confinement = container.confinement or Confinement()
    for what, is_set in (
        ("privileged", confinement.privileged),
        ("a privileged hook", any(hook.privileged for hook in container.post_start)),
        ("the host's PID namespace", confinement.pid_namespace == OF_THE_NODE),
        ("the host's IPC namespace", confinement.ipc_namespace == OF_THE_NODE),
        ("the host's UTS namespace", confinement.uts_namespace == OF_THE_NODE),
        ("the host's cgroup namespace", confinement.cgroup_namespace == OF_THE_NODE),
    ):
        if is_set:
            yield f"{what}, which gives access to the node"
    for capability in container.capability_add:
        if capability.upper().removeprefix("CAP_") not in _CAPABILITIES:
            yield f"the added capability {capability}, which would have no effect in it"
    owners = [container.user, *container.groups, *(hook.user for hook in container.post_start)]
    owners += [f"{reference.file.uid}:{reference.file.gid}" for reference in files_of(container)]
    for number in filter(_is_unmapped, ":".join(owners).split(":")):
        yield f"the user or group {number}, since it has only the IDs 0 to {_ID_MAX}"


def _is_unmapped(name: str) -> bool:
    return name.isdecimal() and whole_number(name, maximum=_ID_MAX) is None
