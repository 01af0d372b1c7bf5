"""A container's isolation settings and cgroup tuning, as in Docker's `HostConfig`.

Tasks and standalone containers use the same records. Each field's default gives an ordinary container.
"""

from collections.abc import Mapping
from typing import Annotated, Final

from pyswarm.proto.model.fields import AdminOnly, ByValue, Ordinary, SpecField
from pyswarm.proto.model.strict import Struct

OF_THE_NODE: Final = "host"
OF_CONTAINER: Final = "container:"
"""Values of the `*_namespace` fields: "host", or "container:ID" to share another container's. Empty is private."""

AUTO: Final = "auto"
"""The value of `ContainerSpec.user_namespace` that asks for a user namespace, whose IDs the node chooses."""
USER_NAMESPACE_IDS: Final = 65536
"""How many user IDs, and how many group IDs, such a namespace has."""

LAYER_LIMIT_MIN_BYTES: Final = 16 << 20
LAYER_LIMIT_MAX_BYTES: Final = 8 << 40

UNCONFINED: Final = "unconfined"
DEFAULT_APPARMOR_PROFILE: Final = "pyswarm-default"
"""Not Docker's name, because loading a profile replaces the one of the same name, and Docker may share the machine."""

GPU: Final = "gpu"
"""The capability of a GPU request, and the generic resource kind under which GPUs are assigned."""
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

_SYSTEM_PATHS: Final = AdminOnly("changing the masked and read-only paths gives access to the node")
_REALTIME: Final = AdminOnly("real-time scheduling can starve the node's daemons")


class Device(Struct, frozen=True, omit_defaults=True, gc=False):
    """A host device, or a directory of devices. `target` defaults to `source`, and `permissions` to "rwm"."""

    source: ByValue[str] = ""
    target: Ordinary[str] = ""
    permissions: Ordinary[str] = ""


class DeviceRequest(Struct, frozen=True, omit_defaults=True, gc=False):
    """Devices that the node picks, as for `--gpus`: `count` of them (-1: all), or those with these `ids`."""

    driver: Ordinary[str] = ""
    count: Ordinary[int] = 0
    ids: ByValue[tuple[str, ...]] = ()
    capabilities: Ordinary[tuple[str, ...]] = ()
    options: Annotated[
        Mapping[str, str], SpecField(AdminOnly("a device option is passed to a driver on the node"))
    ] = {}


class Confinement(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's isolation settings.

    `device_rules` are lines of the devices cgroup ("c 42:* rmw"). `seccomp` is UNCONFINED or a profile as JSON,
    `apparmor` UNCONFINED or a profile's name. If `own_paths` is set, `masked_paths` and `read_only_paths` replace the
    defaults, even when they are empty.
    """

    privileged: Annotated[bool, SpecField(AdminOnly("a privileged container gives access to the node"))] = False
    devices: Ordinary[tuple[Device, ...]] = ()
    device_rules: Annotated[tuple[str, ...], SpecField(AdminOnly("a device rule gives access to the node"))] = ()
    device_requests: Ordinary[tuple[DeviceRequest, ...]] = ()
    shm_size_bytes: Ordinary[int] = 0
    pid_namespace: ByValue[str] = ""
    ipc_namespace: ByValue[str] = ""
    uts_namespace: ByValue[str] = ""
    cgroup_namespace: ByValue[str] = ""
    seccomp: Annotated[str, SpecField(AdminOnly("another seccomp profile weakens the container's isolation"))] = ""
    apparmor: Annotated[str, SpecField(AdminOnly("another AppArmor profile weakens the container's isolation"))] = ""
    own_paths: Annotated[bool, SpecField(_SYSTEM_PATHS)] = False
    masked_paths: Annotated[tuple[str, ...], SpecField(_SYSTEM_PATHS)] = ()
    read_only_paths: Annotated[tuple[str, ...], SpecField(_SYSTEM_PATHS)] = ()


class DeviceLimits(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's limits on one block device. Rates are per second."""

    path: Ordinary[str] = ""
    weight: Ordinary[int] = 0
    read_bytes: Ordinary[int] = 0
    written_bytes: Ordinary[int] = 0
    reads: Ordinary[int] = 0
    writes: Ordinary[int] = 0


class Tuning(Struct, frozen=True, omit_defaults=True, gc=False):
    """A container's cgroup settings besides `Resources`. `swappiness` is a string, to distinguish 0 from unset."""

    cpu_shares: Ordinary[int] = 0
    cpu_quota_us: Ordinary[int] = 0
    cpu_period_us: Ordinary[int] = 0
    cpu_realtime_runtime_us: Annotated[int, SpecField(_REALTIME)] = 0
    cpu_realtime_period_us: Annotated[int, SpecField(_REALTIME)] = 0
    cpuset_cpus: Ordinary[str] = ""
    cpuset_mems: Ordinary[str] = ""
    memory_reservation_bytes: Ordinary[int] = 0
    swappiness: Ordinary[str] = ""
    oom_kill_disable: Annotated[bool, SpecField(AdminOnly("disabling the OOM killer can hang the node"))] = False
    blkio_weight: Ordinary[int] = 0
    device_limits: Ordinary[tuple[DeviceLimits, ...]] = ()
    cgroup_parent: Annotated[str, SpecField(AdminOnly("another parent cgroup escapes the node's limits"))] = ""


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
