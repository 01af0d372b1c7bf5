"""The inputs of a container's spec: facts about the host, and values that follow from the container's config. Pure.

The daemon also needs them where it builds no spec (`build.py`), for example to list containers and volumes.
"""

import posixpath
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from pyswarm.agent_runtime.kernel.cgroups.limits import Limits
from pyswarm.agent_runtime.volume import CONTAINER_VOLUMES, DATA
from pyswarm.agent_runtime.volume.origin import has_cluster_driver
from pyswarm.common.values.resolv_conf import NO_DNS_DEFAULTS, DnsDefaults
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES
from pyswarm.proto.model.spec import Ulimit
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class RootlessLimits(msgspec.Struct, frozen=True):
    """What the daemons of a rootless node, and so its containers, cannot exceed."""

    last_id: int
    """The highest user and group ID."""
    hard_rlimits: Mapping[str, int]
    """By name, such as `RLIMIT_NOFILE`."""


class HostInfo(msgspec.Struct, frozen=True):
    """Facts about this host that a container's spec depends on.

    `capabilities` (the bounding set), `nofile_hard` and `oom_score_adj` are the daemon's own values; containers inherit
    its `oom_score_adj`. `init_program` is the path of the init binary, or "" if it was not built. `containers` and
    `volumes` are the directories in which containers and volumes are stored.
    """

    capabilities: frozenset[str]
    nofile_hard: int
    cgroup_parent: str
    cgroup_v2: bool
    init_program: str = ""
    containers: str = ""
    volumes: str = ""
    oom_score_adj: int = 0
    cgroup_names: tuple[str, ...] = ()
    """Names of the v1 cgroups that containers see."""
    pool_links: str = ""
    """The directory of links to the active copies of cluster volumes (`pool/mounts.py`)."""
    all_cgroups: tuple[str, ...] = ()
    """Names of the v1 cgroups that privileged containers see."""
    root: str = "/"
    """The node's root directory, under which device paths are looked up."""
    hostname: Callable[[], str] = str
    dns: DnsDefaults = NO_DNS_DEFAULTS
    ulimits: tuple[Ulimit, ...] = ()
    """`default-ulimits` of config.toml."""
    secrets: str = ""
    """The directory in which the agent keeps its tasks' secrets and configs."""
    rootless: RootlessLimits | None = None
    """None unless the daemons are root only in a user namespace."""


def argv_of(config: pb.ContainerConfig, image: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the argument vector. Overriding the entrypoint also discards the image's command."""
    if config.entrypoint or config.no_entrypoint:
        return (*config.entrypoint, *config.args)
    return (*(image.get("Entrypoint") or ()), *(config.args or image.get("Cmd") or ()))


def limits_of(limits: types.Resources) -> Limits:
    """Raises InvalidArgument for invalid limits."""
    if limits.nano_cpus < 0 or limits.memory_bytes < 0 or limits.pids < 0:
        raise InvalidArgument("resource limits cannot be negative", remedy="Use 0 for no limit.")
    if 0 < limits.memory_bytes < MEMORY_LIMIT_MIN_BYTES:
        raise InvalidArgument(
            f"a memory limit of {limits.memory_bytes} bytes is too small for any process",
            remedy="Give at least 6 MiB.",
        )
    return Limits(limits.nano_cpus, limits.memory_bytes, limits.pids, limits.swap_bytes)


def writable_directory(container_directory: str | Path, config: pb.ContainerConfig) -> str:
    """Return the directory with a container's writable layers: `upper`, `work` and `image-mounts`."""
    return f"{container_directory}/layer" if config.layer_limit_bytes else str(container_directory)


def volume_directory(container_id: str, mount: types.Mount, host: HostInfo) -> str:
    """Return a volume's data directory. An anonymous volume is in the container's directory and removed with it."""
    if mount.source:
        check_volume_name(mount.source)
        if has_cluster_driver(mount):
            return f"{host.pool_links}/{mount.source}"
        return f"{host.volumes}/{mount.source}/{DATA}"
    target = absolute_path(mount.target, "the mount target")
    return f"{host.containers}/{container_id}/{CONTAINER_VOLUMES}/{quote(target, safe='')}"


def absolute_path(path: str, subject: str) -> str:
    reject_nul(path, subject)
    if not path.startswith("/"):
        raise InvalidArgument(f"{subject} {path!r} is not an absolute path", remedy="Start it with `/`.")
    # normpath keeps two leading slashes, to which POSIX allows a special meaning.
    return "/" + posixpath.normpath(path).lstrip("/")


def reject_nul(value: str, subject: str) -> None:
    if "\0" in value:
        raise InvalidArgument(f"{subject} contains a NUL character", remedy="Remove it.")
