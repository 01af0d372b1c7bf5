"""Service keys that `docker stack deploy` and pyswarm's first release ignore with a warning (pure).

Stack files with these keys must therefore keep deploying. Such a key is applied where a node allows it, and
otherwise dropped with a warning (docs/contributing/decisions/formerly-ignored-keys.md).
"""

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.privileges import with_confinement_and_tuning
from pyswarm.proto.model.confinement import CDI, UNCONFINED, Confinement, Tuning
from pyswarm.proto.model.spec import ContainerSpec, Mount

_FIELDS: Final = {
    "privileged": ("privileged",),
    "devices": ("devices",),
    "shm_size": ("shm_size_bytes",),
    "ipc": ("ipc_namespace",),
    "pid": ("pid_namespace",),
    "security_opt": ("seccomp", "apparmor", "own_paths"),
}
"""The fields of `Confinement` that each key sets."""
KEYS: Final = (*_FIELDS, "no-new-privileges", "domainname", "cgroup_parent", "create_host_path")
_EMPTY: Final = ContainerSpec()


def parts_of(container: ContainerSpec) -> dict[str, ContainerSpec]:
    """Return, for each such key that the container uses, a spec with only that key set."""
    parts = {key: _copy_key(key, container, _EMPTY) for key in KEYS}
    return {key: part for key, part in parts.items() if part != _EMPTY}


def loses_profile(container: ContainerSpec, keys: Collection[str]) -> bool:
    """Whether ignoring these keys drops a seccomp or AppArmor profile, which may be stricter than the default."""
    confinement = container.confinement or Confinement()
    return "security_opt" in keys and not {confinement.seccomp, confinement.apparmor} <= {"", UNCONFINED}


def without(container: ContainerSpec, keys: Iterable[str]) -> ContainerSpec:
    """Return the container with these keys ignored."""
    for key in keys:
        container = _copy_key(key, _EMPTY, container)
    return container


def _copy_key(key: str, source: ContainerSpec, target: ContainerSpec) -> ContainerSpec:
    if key == "domainname":
        return replace(target, domainname=source.domainname)
    if key == "no-new-privileges":
        return replace(target, new_privileges=source.new_privileges)
    if key == "create_host_path":
        plain_mounts = (replace(mount, create_source=False) for mount in target.mounts)
        return replace(
            target, mounts=(*plain_mounts, *(Mount(create_source=True) for m in source.mounts if m.create_source))
        )
    original, confinement = source.confinement or Confinement(), target.confinement or Confinement()
    tuning = target.tuning or Tuning()
    if key == "cgroup_parent":
        tuning = replace(tuning, cgroup_parent=(source.tuning or Tuning()).cgroup_parent)
    if key == "devices":
        others = (request for request in confinement.device_requests if request.driver != CDI)
        cdi_requests = (request for request in original.device_requests if request.driver == CDI)
        confinement = replace(confinement, device_requests=(*cdi_requests, *others))
    confinement = replace(confinement, **{field: getattr(original, field) for field in _FIELDS.get(key, ())})
    return with_confinement_and_tuning(target, confinement, tuning)
