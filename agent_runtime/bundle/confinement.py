"""Apply a container's `Confinement` (privileged mode, shared namespaces, AppArmor) to the default spec, as Docker does.

Pure. Devices and the namespaces of other containers are resolved at start: see `container/privileges.py`.
"""

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle import defaults
from pyswarm.agent_runtime.bundle.runtime_spec import Capabilities, Mount, Namespace, Spec
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import OF_CONTAINER, OF_THE_NODE, UNCONFINED, Confinement
from pyswarm.proto.v1 import types_pb2 as types

_CGROUPS = defaults.CGROUP_V2_MOUNT.destination
_SHM = defaults.SHARED_MEMORY.destination


def apply_confinement(
    spec: Spec, message: types.Confinement, all_capabilities: frozenset[str], all_cgroups: tuple[str, ...]
) -> Spec:
    """Apply `message` to `spec`, which has only the default mounts so far. `all_cgroups` are the names of the v1
    hierarchies. Raises InvalidArgument.
    """
    settings = from_message(message, Confinement)
    modes = {
        "pid": settings.pid_namespace,
        "ipc": settings.ipc_namespace,
        "uts": settings.uts_namespace,
        "cgroup": settings.cgroup_namespace,
    }
    namespaces = tuple(
        Namespace(ns.type, modes[ns.type]) if modes.get(ns.type, "").startswith(OF_CONTAINER) else ns
        for ns in spec.linux.namespaces
        if modes.get(ns.type) != OF_THE_NODE
    )
    if settings.ipc_namespace == OF_THE_NODE:
        for key in (key for key in spec.linux.sysctl if not key.startswith("net.")):
            raise InvalidArgument(f"sysctl {key} is not namespaced for this container", remedy="Set it on the host.")
    linux, process, mounts = replace(spec.linux, namespaces=namespaces), spec.process, spec.mounts
    if settings.privileged:
        names = tuple(sorted(all_capabilities))
        process = replace(process, capabilities=Capabilities(bounding=names, effective=names, permitted=names))
        linux = replace(linux, masked_paths=(), readonly_paths=())
        mounts = _with_writable_sys(mounts, all_cgroups)
    elif settings.own_paths:
        linux = replace(linux, masked_paths=settings.masked_paths, readonly_paths=settings.read_only_paths)
    if settings.apparmor != UNCONFINED:
        process = replace(process, apparmor_profile=settings.apparmor)
    return replace(spec, linux=linux, process=process, mounts=_with_shared_memory(mounts, settings))


def _with_writable_sys(mounts: tuple[Mount, ...], all_cgroups: tuple[str, ...]) -> tuple[Mount, ...]:
    """A privileged container may write to /sys and create cgroups below its own, in every hierarchy."""
    remaining = [
        replace(mount, options=tuple(option for option in mount.options if option != "ro"))
        for mount in mounts
        if mount.type != "cgroup"
    ]
    if not all_cgroups:
        return tuple(remaining)
    cgroup_root = Mount(_CGROUPS, "tmpfs", "tmpfs", ("nosuid", "noexec", "nodev", "mode=755"))
    return (*remaining, cgroup_root, *(Mount(f"{_CGROUPS}/{name}", "cgroup", name, ("rw",)) for name in all_cgroups))


def _with_shared_memory(mounts: tuple[Mount, ...], settings: Confinement) -> tuple[Mount, ...]:
    """Match /dev/shm to the IPC mode. A bind mount must come after the kernel file systems (`initial_mounts.py`)."""
    mode, others = settings.ipc_namespace, tuple(mount for mount in mounts if mount.destination != _SHM)
    if mode == "none":
        return others
    if mode == OF_THE_NODE or mode.startswith(OF_CONTAINER):
        return (*others, Mount(_SHM, "bind", _SHM if mode == OF_THE_NODE else mode, ("rbind", "rprivate")))
    if not settings.shm_size_bytes:
        return mounts
    options = tuple(option for option in defaults.SHARED_MEMORY.options if not option.startswith("size="))
    return (*others, replace(defaults.SHARED_MEMORY, options=(*options, f"size={settings.shm_size_bytes}")))
