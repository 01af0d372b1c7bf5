"""Service options for privileges, devices, GPUs and cgroup tuning.

They have the same names as in `docker run`. The scheduler and the agent check whether a node allows them.
"""

from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from pyswarm.cli.flags.merge import Flags, added_by, merged
from pyswarm.cli.flags.option_table import Option, with_flags
from pyswarm.cli.flags.types import BYTES, COUNT, Parsed
from pyswarm.common.rules.node_support.windows import parse_isolation
from pyswarm.common.specs.devices.device_text import merged_limits, parse_devices, parse_gpus
from pyswarm.common.specs.devices.gpu_reservations import requested_gpu_count, with_gpus_reserved
from pyswarm.common.specs.privileges import with_confinement_and_tuning
from pyswarm.common.specs.security_options import is_profile_path, parse_security_options
from pyswarm.common.values.units import parse_bytes, whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import CDI, Confinement, DeviceLimits, DeviceRequest, Tuning
from pyswarm.proto.model.spec import TaskSpec

_NAMESPACE_MODE = Parsed("mode", lambda text: "" if text == "private" else text)
_PRIVILEGED = Option("--privileged/--no-privileged", "", "Give extended privileges to the containers", "privileged")
_CONFINEMENT = (
    Option("--shm-size", BYTES, "Size of /dev/shm (default 64MiB)", "shm_size_bytes"),
    Option("--pid", _NAMESPACE_MODE, "PID namespace; host shares the node's (default private)", "pid_namespace"),
    Option(
        "--ipc",
        _NAMESPACE_MODE,
        "IPC mode; host shares the node's namespace and /dev/shm, none has no /dev/shm (default private)",
        "ipc_namespace",
    ),
    Option(
        "--uts", _NAMESPACE_MODE, "UTS namespace; host shares the node's hostname (default private)", "uts_namespace"
    ),
    Option(
        "--cgroupns", _NAMESPACE_MODE, "Cgroup namespace; host shares the node's (default private)", "cgroup_namespace"
    ),
)
_TUNING = (
    Option("--cpu-shares", COUNT, "CPU shares (relative weight; default 1024)", "cpu_shares"),
    Option("--cpu-quota", COUNT, "Limit the CPU CFS quota, in microseconds per period (0: no limit)", "cpu_quota_us"),
    Option("--cpu-period", COUNT, "CPU CFS period in microseconds (default 100000)", "cpu_period_us"),
    Option(
        "--cpu-rt-runtime",
        COUNT,
        "Limit the CPU real-time runtime, in microseconds per period",
        "cpu_realtime_runtime_us",
    ),
    Option("--cpu-rt-period", COUNT, "CPU real-time period in microseconds", "cpu_realtime_period_us"),
    Option("--cpuset-cpus", "TEXT", "CPUs in which to allow execution (0-3,7)", "cpuset_cpus"),
    Option("--cpuset-mems", "TEXT", "Memory nodes in which to allow execution (0-1)", "cpuset_mems"),
    Option("--memory-reservation", BYTES, "Memory soft limit", "memory_reservation_bytes"),
    Option(
        "--memory-swappiness",
        Parsed("number", lambda t: "" if t == "-1" else t),
        "Tune memory swappiness (0 to 100; cgroup v1 only)",
        "swappiness",
    ),
    Option("--blkio-weight", COUNT, "Block IO relative weight, between 10 and 1000", "blkio_weight"),
    Option("--cgroup-parent", "TEXT", "Parent cgroup for the containers", "cgroup_parent"),
    Option(
        "--oom-kill-disable/--no-oom-kill-disable", "", "Disable the OOM killer (cgroup v1 only)", "oom_kill_disable"
    ),
)
_RATES = {
    "blkio-weight-device": ("weight", "Block IO relative weight for one device"),
    "device-read-bps": ("read_bytes", "Limit read rate from a device, in bytes per second"),
    "device-write-bps": ("written_bytes", "Limit write rate to a device, in bytes per second"),
    "device-read-iops": ("reads", "Limit read rate from a device, in IO per second"),
    "device-write-iops": ("writes", "Limit write rate to a device, in IO per second"),
}
DEVICE_LISTS = (
    ("device", "PATH[:PATH][:rwm]|CDI-NAME", "host device", "PATH|CDI-NAME"),
    ("device-cgroup-rule", "'c 42:* rmw'", "device cgroup rule", "RULE"),
)
PRIVILEGE_OPTIONS = (
    _PRIVILEGED,
    Option(
        "--gpus",
        "NUMBER|all|device=ID",
        "GPU devices to add to each task; a number reserves that many GPUs exclusively",
    ),
    *_CONFINEMENT,
)
TUNING_OPTIONS = (
    *_TUNING,
    *(Option(f"--{name}", "PATH:NUMBER...", f"{text} (0: no limit)") for name, (_, text) in _RATES.items()),
)


def inline_seccomp_profiles(options: Sequence[str], read_text: Callable[[str], str]) -> tuple[str, ...]:
    """Return security options with each seccomp profile's content in place of its file name. Read errors propagate."""
    profiles = ((option, parse_security_options([option]).seccomp or "") for option in options)
    return tuple(
        f"seccomp={read_text(file).strip() or '{}'}" if is_profile_path(file) else option for option, file in profiles
    )


def with_privileges(task: TaskSpec, flags: Flags) -> TaskSpec:
    """Apply the flags of create or update to a task spec. Raises InvalidArgument."""
    container = task.container_spec
    options = parse_security_options(flags.get("security_opt", ()))
    if options.labels:
        raise InvalidArgument(
            f"--security-opt label={options.labels[0]} is not supported", remedy="Containers have no SELinux labels."
        )
    confinement = options.apply_to(_with_devices(container.confinement or Confinement(), flags))
    confinement = with_flags(confinement, (_PRIVILEGED, *_CONFINEMENT), flags)
    tuning = with_flags(container.tuning or Tuning(), _TUNING, flags)
    container = replace(
        with_confinement_and_tuning(container, confinement, _with_rates(tuning, flags)),
        new_privileges=container.new_privileges if options.new_privileges is None else options.new_privileges,
        domainname=container.domainname if flags.get("domainname") is None else flags["domainname"],
        isolation=container.isolation if flags.get("isolation") is None else parse_isolation(flags["isolation"]),
        credential_spec=_credential_spec(flags.get("credential_spec"), container.credential_spec),
    )
    changed = replace(task, container_spec=container)
    if flags.get("gpus") is None:
        return changed
    return with_gpus_reserved(changed, before=requested_gpu_count(task.container_spec.confinement))


def device_names(confinement: Confinement | None) -> tuple[str, ...]:
    """Return the paths and CDI names that `--device-rm` accepts."""
    confinement = confinement or Confinement()
    cdi_names = (name for request in confinement.device_requests if request.driver == CDI for name in request.ids)
    return (*(path for device in confinement.devices for path in (device.source, device.target) if path), *cdi_names)


def _credential_spec(text: str | None, current: str) -> str:
    """Apply `--credential-spec`. An empty value removes the current one."""
    if not text:
        return current if text is None else ""
    kind, _, name = text.partition("://")
    if kind not in ("file", "registry") or not name:
        raise InvalidArgument(f'invalid credential spec "{text}"', remedy="Write file://NAME or registry://NAME.")
    return f"{kind}:{name}"


def _with_devices(old: Confinement, flags: Flags) -> Confinement:
    devices, requests = parse_devices(added_by(flags, "device"))
    removed = set(flags.get("device_rm", ()))
    remaining = [device for device in old.devices if removed.isdisjoint((device.source, device.target))]
    cdi = [request for request in old.device_requests if request.driver == CDI]
    if requests or removed:
        old_ids, new_ids = ([name for item in group for name in item.ids] for group in (cdi, requests))
        names = merged(old_ids, new_ids, removed, str)
        cdi = [DeviceRequest(CDI, ids=names)] if names else []
    gpus = [request for request in old.device_requests if request.driver != CDI]
    if flags.get("gpus") is not None:
        gpus = [request for request in (parse_gpus(flags["gpus"]),) if request.count or request.ids]
    is_unchanged = not (requests or removed) and flags.get("gpus") is None
    rules = added_by(flags, "device_cgroup_rule")
    return replace(
        old,
        devices=merged(remaining, devices, (), lambda device: device.target or device.source),
        device_rules=merged(old.device_rules, rules, flags.get("device_cgroup_rule_rm", ()), str),
        device_requests=old.device_requests if is_unchanged else (*cdi, *gpus),
    )


def _with_rates(tuning: Tuning, flags: Flags) -> Tuning:
    limits = {item.path: item for item in merged_limits(tuning.device_limits)}
    for path, field, value in _rates(flags):
        limits[path] = replace(limits.get(path, DeviceLimits(path)), **{field: value})
    return replace(tuning, device_limits=tuple(item for item in limits.values() if item != DeviceLimits(item.path)))


def _rates(flags: Flags) -> Iterator[tuple[str, str, int]]:
    for name, (field, _) in _RATES.items():
        for text in flags.get(name.replace("-", "_"), ()):
            path, _, number = text.rpartition(":")
            value = parse_bytes(number) if path and name.endswith("bps") else whole_number(number, maximum=2**63 - 1)
            if not path or value is None:
                raise InvalidArgument(f"invalid --{name} {text}", remedy="Use /dev/DISK:NUMBER.")
            yield path, field, value
