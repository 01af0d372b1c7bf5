"""Which host paths hold a service's data, as opposed to files that every node has (pure)."""

import posixpath
from functools import lru_cache
from typing import Final

from pyswarm.common.rules.storage.mount_claims import Claim, Scope, claims_of
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec, mounts_of

_SYSTEM_DIRECTORIES: Final = (
    "/dev/",
    "/lib/modules/",
    "/proc/",
    "/run/",
    "/sys/",
    "/tmp/.X11-unix/",
    "/usr/bin/",
    "/usr/share/zoneinfo/",
    "/var/lib/docker/",
    "/var/run/",
)
_SYSTEM_PATHS: Final = frozenset(
    {"/", "/etc", "/tmp", "/var/log"}
    | {f"/etc/{name}" for name in ("group", "hostname", "hosts", "localtime", "machine-id", "passwd", "timezone")}
    | {"/etc/os-release", "/etc/resolv.conf", "/etc/ssl/certs"}
)
_NAMED_PIPES: Final = "/\\\\.\\pipe\\"
_PER_TASK_FIELDS: Final = (".Task.ID", ".Task.Name")


def host_data_paths(task: TaskSpec) -> frozenset[str]:
    """Return the host paths that tasks write and that may hold data, with their placeholders."""
    if not (mounts := mounts_of(task)):
        return frozenset()
    paths = (claim.key.removeprefix("path ") for claim in claims_of(mounts, {}) if claim.scope is Scope.HOST_PATH)
    return frozenset(filter(may_hold_data, paths))


def written_folders(spec: ServiceSpec) -> frozenset[str]:
    """Return the host paths whose data a replica waits for. Jobs and global services have none."""
    if spec.mode.is_per_node or spec.mode.is_job or always_fails_over(spec):
        return frozenset()
    return host_data_paths(spec.task_template)


@lru_cache(maxsize=4096)  # each placement asks several times
def may_hold_data(path: str) -> bool:
    is_system = path in _SYSTEM_PATHS or posixpath.join(path, "").startswith((*_SYSTEM_DIRECTORIES, _NAMED_PIPES))
    return not is_system and not path.endswith(".sock") and not any(field in path for field in _PER_TASK_FIELDS)


def is_reachable_from_other_nodes(claim: Claim) -> bool:
    """Whether a later task on another node may write the same data. No manager knows if a host path is on a server."""
    if claim.scope is Scope.HOST_PATH:
        return may_hold_data(claim.host_path)
    return claim.scope is Scope.CLUSTER and not any(field in claim.key for field in _PER_TASK_FIELDS)
