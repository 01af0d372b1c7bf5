"""A container's isolation settings and cgroup tuning, as in Docker's `HostConfig`.

Tasks and standalone containers use the same records. Each field's default gives an ordinary container.
"""

from collections.abc import Mapping
from typing import Final

from pyswarm.proto.model.strict import Struct

OF_THE_NODE: Final = "host"
OF_CONTAINER: Final = "container:"
"""Namespace modes: the host's, or with this prefix and an id another container's. Empty means a private one."""

UNCONFINED: Final = "unconfined"
DEFAULT_APPARMOR_PROFILE: Final = "pyswarm-default"
"""Not Docker's name, because loading a profile replaces the one of the same name, and Docker may share the machine."""

GPU: Final = "gpu"
"""The capability of a GPU request, and the kind of generic resource as which GPUs are assigned."""
CDI: Final = "cdi"
"""The driver of a request whose `ids` are names of the Container Device Interface: `vendor.com/class=name`."""
ALL_DEVICES: Final = -1

MASKED_PATHS: Final = (
    "/proc/asound", "/proc/acpi", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
    "/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware",
    "/sys/devices/virtual/powercap",
)  # fmt: skip
READONLY_PATHS: Final = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
"""Docker's default masked and read-only paths, which apply unless a container sets `own_paths`."""


class Device(Struct, frozen=True, omit_defaults=True, gc=False):
    """A host device, or a directory of devices. `target` defaults to `source`, and `permissions` to "rwm"."""

    source: str = ""
    target: str = ""
    permissions: str = ""


class DeviceRequest(Struct, frozen=True, omit_defaults=True, gc=False):
    """Devices that the node picks, as for `--gpus`: `count` of them (-1: all), or those with these `ids`."""

    driver: str = ""
    count: int = 0
    ids: tuple[str, ...] = ()
    capabilities: tuple[str, ...] = ()
    options: Mapping[str, str] = {}


class Confinement(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's isolation settings.

    `device_rules` are lines of the devices cgroup ("c 42:* rmw"). `seccomp` is UNCONFINED or a profile as JSON,
    `apparmor` UNCONFINED or a profile's name. With `own_paths`, the two path lists replace the defaults, even when they
    are empty.
    """

    privileged: bool = False
    devices: tuple[Device, ...] = ()
    device_rules: tuple[str, ...] = ()
    device_requests: tuple[DeviceRequest, ...] = ()
    shm_size_bytes: int = 0
    pid_namespace: str = ""
    ipc_namespace: str = ""
    uts_namespace: str = ""
    cgroup_namespace: str = ""
    seccomp: str = ""
    apparmor: str = ""
    own_paths: bool = False
    masked_paths: tuple[str, ...] = ()
    read_only_paths: tuple[str, ...] = ()


class DeviceLimits(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's limits on one block device. Rates are per second."""

    path: str = ""
    weight: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    reads: int = 0
    writes: int = 0


class Tuning(Struct, frozen=True, omit_defaults=True, gc=False):
    """Settings of a container's cgroup besides `Resources`. `swappiness` is text, since 0 is a value."""

    cpu_shares: int = 0
    cpu_quota_us: int = 0
    cpu_period_us: int = 0
    cpu_realtime_runtime_us: int = 0
    cpu_realtime_period_us: int = 0
    cpuset_cpus: str = ""
    cpuset_mems: str = ""
    memory_reservation_bytes: int = 0
    swappiness: str = ""
    oom_kill_disable: bool = False
    blkio_weight: int = 0
    device_limits: tuple[DeviceLimits, ...] = ()
    cgroup_parent: str = ""


class Allowance(Struct, frozen=True, omit_defaults=True, gc=False):
    """The node policy for services: the section `[services]` of config.toml, which documents each field."""

    privileged: bool = False
    devices: tuple[str, ...] = ()
    gpus: bool = False
    capabilities: tuple[str, ...] = ()
    namespaces: tuple[str, ...] = ()
    new_privileges: bool = False
    unconfined: bool = False
    shm_size: bool = False
    tuning: bool = False
