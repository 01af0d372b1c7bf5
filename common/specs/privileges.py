"""The privileges that a task needs beyond an ordinary container, and whether a node's policy allows them (pure).

The scheduler uses this for placement, and the agent enforces it whatever a manager sends. Standalone containers are
exempt, because creating one requires root on the node.
"""

import json
import posixpath
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.values.capability_names import DEFAULT_CAPABILITIES
from pyswarm.proto.model.confinement import CDI, GPU, OF_THE_NODE, Allowance, Confinement, Tuning
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.spec import ContainerSpec, Mount, TaskSpec, containers_of

NO_GPUS: Final = "no GPUs"
NO_POLICY: Final = "has not reported its policy yet"


class Privilege(NamedTuple):
    """A privilege that a task needs.

    `setting` is the field of `Allowance` that grants it. If that field is a list, it must contain `entry`. An empty
    `setting` only requires an agent that supports node policies.
    """

    setting: str = ""
    entry: str = ""

    def __str__(self) -> str:
        kind = {"devices": "device", "capabilities": "capability", "namespaces": "the node's namespace"}
        return f"{kind[self.setting]} {self.entry}" if self.entry else self.setting.replace("_", "-")


def task_privileges(task: TaskSpec) -> tuple[Privilege, ...]:
    """Return the distinct privileges that any of a task's containers needs."""
    if not task.companions:
        return privileges_of(task.container_spec)
    return tuple(dict.fromkeys(p for container in containers_of(task) for p in privileges_of(container)))


def privileges_of(container: ContainerSpec) -> tuple[Privilege, ...]:
    is_plain = (
        container.confinement is None and container.tuning is None and not (container.mounts or container.post_start)
    )
    if is_plain and not (container.capability_add or container.new_privileges or container.domainname):
        return ()
    return tuple(dict.fromkeys(_privileges(container)))


def denied_privileges(privileges: Sequence[Privilege], node: NodeDescription) -> tuple[Privilege, ...]:
    """Return the privileges that a node does not allow, or has no GPU for."""
    policy = node.allowance
    if policy is None:  # an agent from before node policies: it grants any capability and supports nothing else
        return tuple(privilege for privilege in privileges if privilege.setting != "capabilities")
    return tuple(
        privilege
        for privilege in privileges
        if not _allows(policy, privilege) or (privilege.setting == "gpus" and not _has_gpus(node))
    )


def denial_reason(privileges: Sequence[Privilege], node: NodeDescription) -> str:
    """Return a short reason why a node rejects a task with these privileges, or "" if it accepts it."""
    denied = denied_privileges(privileges, node)
    if not denied:
        return ""
    if node.allowance is None:
        return NO_POLICY
    forbidden = [str(privilege) for privilege in denied if not _allows(node.allowance, privilege)]
    return f"{', '.join(forbidden)} not allowed" if forbidden else NO_GPUS


def remedy_for(privileges: Sequence[Privilege], node: NodeDescription, name: str) -> str:
    """Return what to change on the node `name`, which denies some of these privileges."""
    policy = node.allowance
    if policy is None:
        return f"Start pyswarmd on {name}, and check that it reaches the managers."
    entries: dict[str, list[str]] = {}
    for privilege in privileges:
        if not _allows(policy, privilege):
            entries.setdefault(privilege.setting, []).append(privilege.entry)
    if not entries:
        return f"Give {name} a GPU with its driver, and restart pyswarmd there."
    values = {key: [*getattr(policy, key), *new] if new[0] else True for key, new in entries.items()}
    lines = " and ".join(f"`{key.replace('_', '-')} = {json.dumps(value)}`" for key, value in values.items())
    return f"Write {lines} below [services] in /etc/pyswarm/config.toml of {name}, and restart pyswarmd there."


def with_confinement_and_tuning(container: ContainerSpec, confinement: Confinement, tuning: Tuning) -> ContainerSpec:
    """Return the container with this confinement and tuning. Either is stored as None if it has only defaults."""
    return replace(
        container,
        confinement=None if confinement == Confinement() else confinement,
        tuning=None if tuning == Tuning() else tuning,
    )


def _allows(policy: Allowance, privilege: Privilege) -> bool:
    if policy.privileged or not privilege.setting:
        return True
    granted = getattr(policy, privilege.setting)
    if privilege.setting == "devices":
        return any(fnmatchcase(privilege.entry, path) or privilege.entry.startswith(f"{path}/") for path in granted)
    return (privilege.entry in granted or "ALL" in granted) if privilege.entry else bool(granted)


def _has_gpus(node: NodeDescription) -> bool:
    """Whether the node has named GPUs. GPUs that are listed only as a count cannot be injected into a container."""
    return any(resource.kind == GPU and resource.name for resource in node.resources.generic)


def _privileges(container: ContainerSpec) -> Iterator[Privilege]:
    for name in container.capability_add:
        if (capability := name.upper().removeprefix("CAP_")) not in DEFAULT_CAPABILITIES:
            yield Privilege("capabilities", capability)
    if any(hook.privileged for hook in container.post_start):
        yield Privilege("privileged")
    if container.new_privileges:
        yield Privilege("new_privileges")
    if container.domainname or any(map(_has_new_fields, container.mounts)):
        yield Privilege()
    if any(mount.propagation.endswith("shared") for mount in container.mounts):
        yield Privilege("unconfined")
    if container.confinement is not None:
        yield from _confinement_privileges(container.confinement)
    if (tuning := container.tuning) is not None:
        yield Privilege("tuning")
        if tuning.cgroup_parent or tuning.oom_kill_disable or tuning.cpu_realtime_runtime_us:
            yield Privilege("unconfined")  # each can starve the node or escape its limits


def _confinement_privileges(spec: Confinement) -> Iterator[Privilege]:
    yield Privilege()
    if spec.privileged:
        yield Privilege("privileged")
    yield from (Privilege("devices", posixpath.normpath(device.source)) for device in spec.devices)
    yield from (Privilege("devices", rule) for rule in spec.device_rules)
    for request in spec.device_requests:
        yield from (
            [Privilege("devices", name) for name in request.ids] if request.driver == CDI else [Privilege("gpus")]
        )
    modes = (spec.pid_namespace, spec.ipc_namespace, spec.uts_namespace, spec.cgroup_namespace)
    for kind, mode in zip(("pid", "ipc", "uts", "cgroup"), modes, strict=True):
        if mode == OF_THE_NODE:
            yield Privilege("namespaces", kind)
    if spec.seccomp or spec.apparmor or spec.own_paths:
        yield Privilege("unconfined")
    if spec.shm_size_bytes:
        yield Privilege("shm_size")


def _has_new_fields(mount: Mount) -> bool:
    """Whether the mount has options that only a node with a policy applies."""
    recursion = mount.non_recursive or mount.read_only_non_recursive
    return bool(mount.propagation or recursion or mount.create_source or mount.subpath or mount.tmpfs_options)
