"""The fields of `ContainerConfig` that an Engine honours, by its operating system (pure).

A field that is not listed is refused, so a new one cannot be ignored by mistake. The scheduler keeps such tasks off the
node in the first place (common/rules/node_support/engine_features.py).
"""

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import Message

from pyswarm.common.rules.node_support.windows import is_windows_path
from pyswarm.common.specs.log_settings import JOURNALD, LOCAL
from pyswarm.common.specs.storage.volume_options import LOCAL as LOCAL_VOLUME_DRIVER
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.confinement import OF_CONTAINER
from pyswarm.proto.model.networks import HOST, NONE
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.docker.engine.info import EngineInfo

_ON_BOTH: Final = frozenset(
    """image entrypoint args env dir user hostname labels network_namespace dns_servers dns_search tty open_stdin
    stop_signal stop_grace_period_seconds log_driver limits.nano_cpus limits.memory_bytes mounts.type mounts.source
    mounts.target mounts.read_only mounts.no_copy mounts.create_source mounts.volume.driver mounts.volume.labels
    machines_resolver stack""".split()  # noqa: SIM905
)
"""`machines_resolver` needs no translation: the Engine handles a resolver on the machine's loopback by itself. Nor does
`stack`, which is for the archive of logs that the Engine lacks.
"""

_ON_LINUX: Final = _ON_BOTH | frozenset(
    """capability_add capability_drop read_only init extra_hosts dns_options sysctls ulimits groups oom_score_adj
    new_privileges domainname limits.pids limits.swap_bytes mounts.tmpfs_size_bytes mounts.tmpfs_options mounts.rslave
    mounts.propagation mounts.non_recursive mounts.volume.options confinement.privileged confinement.devices
    confinement.device_rules confinement.shm_size_bytes confinement.pid_namespace confinement.ipc_namespace
    confinement.uts_namespace confinement.cgroup_namespace confinement.seccomp confinement.apparmor
    confinement.own_paths confinement.masked_paths confinement.read_only_paths tuning.cpu_shares tuning.cpu_quota_us
    tuning.cpu_period_us tuning.cpu_realtime_runtime_us tuning.cpu_realtime_period_us tuning.cpuset_cpus
    tuning.cpuset_mems tuning.memory_reservation_bytes tuning.swappiness tuning.oom_kill_disable tuning.blkio_weight
    tuning.device_limits tuning.cgroup_parent""".split()  # noqa: SIM905
)

_ON_WINDOWS: Final = _ON_BOTH | {"isolation", "credential_spec"}

_NESTED: Final = frozenset({"limits", "mounts", "mounts.volume", "confinement", "tuning"})
"""The messages whose fields are listed one by one."""


def check_supported(config: pb.ContainerConfig, engine: EngineInfo) -> None:
    """Raise FailedPrecondition if the Engine would refuse or ignore a setting."""
    if settings := unsupported_settings(config, engine):
        raise FailedPrecondition(
            f"a node with Docker Engine for {engine.os_type} does not support: {', '.join(settings)}",
            remedy="Remove these settings from the service, or constrain it to other nodes.",
        )


def unsupported_settings(config: pb.ContainerConfig, engine: EngineInfo) -> list[str]:
    """Return the paths of the offending fields, with the value where only some values are unsupported."""
    supported = _ON_WINDOWS if engine.is_windows else _ON_LINUX
    fields = {path for path in _set_fields(config) if path not in supported}
    return sorted({*fields, *_unsupported_values(config, is_windows=engine.is_windows)})


def _set_fields(message: Message, prefix: str = "") -> Iterator[str]:
    for field, value in message.ListFields():
        path = prefix + field.name
        if path not in _NESTED:
            yield path
            continue
        for inner in [value] if isinstance(value, Message) else value:
            yield from _set_fields(inner, f"{path}.")


def _unsupported_values(config: pb.ContainerConfig, *, is_windows: bool) -> Iterator[str]:
    if config.network_namespace not in ("", NONE, *(() if is_windows else (HOST,))):
        yield f"network_namespace={config.network_namespace}"
    for name in ("pid_namespace", "ipc_namespace"):
        if (mode := getattr(config.confinement, name)).startswith(OF_CONTAINER):
            yield f"confinement.{name}={mode}"
    for mount in config.mounts:
        if mount.volume.driver not in ("", LOCAL_VOLUME_DRIVER):
            yield f"mounts.volume.driver={mount.volume.driver}"
        if is_windows_path(mount.target) != is_windows:
            yield f"mounts.target={mount.target}"
        if is_windows and mount.type == types_pb2.TMPFS:
            yield "mounts.type=tmpfs"
    if not is_windows and is_windows_path(config.dir):
        yield f"dir={config.dir}"
    if is_windows and config.log_driver.name in (JOURNALD, LOCAL):
        yield f"log_driver={config.log_driver.name}"
    # Windows shuts the container down, whichever signal is named.
    if is_windows and config.stop_signal.upper().removeprefix("SIG") not in ("", "TERM", "15"):
        yield f"stop_signal={config.stop_signal}"
