"""Service options for privileges, devices, GPUs and cgroup tuning.

They have the same names as in `docker run`. The scheduler and the agent check whether a node allows them.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.command_classes import Decorator
from pyswarm.cli.flags.merge import merged
from pyswarm.cli.flags.types import BYTES, COUNT, Parsed, repeatable_option
from pyswarm.common.rules.windows import parse_isolation
from pyswarm.common.specs.device_text import merged_limits, parse_devices, parse_gpus
from pyswarm.common.specs.gpu_reservations import requested_gpu_count, with_gpus_reserved
from pyswarm.common.specs.privileges import with_confinement_and_tuning
from pyswarm.common.specs.security_options import is_profile_path, parse_security_options
from pyswarm.common.values.units import parse_bytes, whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import CDI, Confinement, DeviceLimits, DeviceRequest, Tuning
from pyswarm.proto.model.spec import TaskSpec

Flags = Mapping[str, Any]

_NAMESPACE_MODE = Parsed("mode", lambda text: "" if text == "private" else text)
_CONFINEMENT: dict[str, tuple[str, Any, str]] = {
    "shm-size": ("shm_size_bytes", BYTES, "Size of /dev/shm (default 64MiB)"),
    "pid": ("pid_namespace", _NAMESPACE_MODE, "PID namespace; host shares the node's (default private)"),
    "ipc": (
        "ipc_namespace",
        _NAMESPACE_MODE,
        "IPC mode; host shares the node's namespace and /dev/shm, none has no /dev/shm (default private)",
    ),
    "uts": ("uts_namespace", _NAMESPACE_MODE, "UTS namespace; host shares the node's hostname (default private)"),
    "cgroupns": ("cgroup_namespace", _NAMESPACE_MODE, "Cgroup namespace; host shares the node's (default private)"),
}
_TUNING: dict[str, tuple[str, Any, str]] = {
    "cpu-shares": ("cpu_shares", COUNT, "CPU shares (relative weight; default 1024)"),
    "cpu-quota": ("cpu_quota_us", COUNT, "Limit the CPU CFS quota, in microseconds per period (0: no limit)"),
    "cpu-period": ("cpu_period_us", COUNT, "CPU CFS period in microseconds (default 100000)"),
    "cpu-rt-runtime": ("cpu_realtime_runtime_us", COUNT, "Limit the CPU real-time runtime, in microseconds per period"),
    "cpu-rt-period": ("cpu_realtime_period_us", COUNT, "CPU real-time period in microseconds"),
    "cpuset-cpus": ("cpuset_cpus", str, "CPUs in which to allow execution (0-3,7)"),
    "cpuset-mems": ("cpuset_mems", str, "Memory nodes in which to allow execution (0-1)"),
    "memory-reservation": ("memory_reservation_bytes", BYTES, "Memory soft limit"),
    "memory-swappiness": (
        "swappiness",
        Parsed("number", lambda t: "" if t == "-1" else t),
        "Tune memory swappiness (0 to 100; cgroup v1 only)",
    ),
    "blkio-weight": ("blkio_weight", COUNT, "Block IO relative weight, between 10 and 1000"),
    "cgroup-parent": ("cgroup_parent", str, "Parent cgroup for the containers"),
}
_RATES = {
    "blkio-weight-device": ("weight", "Block IO relative weight for one device"),
    "device-read-bps": ("read_bytes", "Limit read rate from a device, in bytes per second"),
    "device-write-bps": ("written_bytes", "Limit write rate to a device, in bytes per second"),
    "device-read-iops": ("reads", "Limit read rate from a device, in IO per second"),
    "device-write-iops": ("writes", "Limit write rate to a device, in IO per second"),
}
_LISTS = (
    ("device", "PATH[:PATH][:rwm]|CDI-NAME", "host device", "PATH|CDI-NAME"),
    ("device-cgroup-rule", "'c 42:* rmw'", "device cgroup rule", "RULE"),
)


SHARED_PRIVILEGE_OPTIONS: tuple[Decorator, ...] = (
    click.option("--privileged/--no-privileged", default=None, help="Give extended privileges to the containers"),
    click.option(
        "--gpus",
        metavar="NUMBER|all|device=ID",
        help="GPU devices to add to each task; a number reserves that many GPUs exclusively",
    ),
    click.option("--domainname", help="Container domain name"),
    *(click.option(f"--{name}", type=kind, help=text) for name, (_, kind, text) in (_CONFINEMENT | _TUNING).items()),
    click.option(
        "--oom-kill-disable/--no-oom-kill-disable", default=None, help="Disable the OOM killer (cgroup v1 only)"
    ),
    *(repeatable_option(name, "PATH:NUMBER", f"{text} (0: no limit)") for name, (_, text) in _RATES.items()),
)
CREATE_PRIVILEGE_OPTIONS: tuple[Decorator, ...] = tuple(
    repeatable_option(name, form, f"Add a {noun}") for name, form, noun, _ in _LISTS
)
UPDATE_PRIVILEGE_OPTIONS: tuple[Decorator, ...] = (
    *(repeatable_option(f"{name}-add", form, f"Add or update a {noun}") for name, form, noun, _ in _LISTS),
    *(repeatable_option(f"{name}-rm", key, f"Remove a {noun}") for name, _, noun, key in _LISTS),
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
    confinement = replace(confinement, **_changed_fields(flags, _CONFINEMENT, "privileged"))
    tuning = replace(container.tuning or Tuning(), **_changed_fields(flags, _TUNING, "oom_kill_disable"))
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


def _changed_fields(flags: Flags, table: Mapping[str, tuple[str, Any, str]], switch: str) -> dict[str, Any]:
    fields = {switch: switch} | {name.replace("-", "_"): field for name, (field, _, _) in table.items()}
    return {field: flags[flag] for flag, field in fields.items() if flags.get(flag) is not None}


def _with_devices(old: Confinement, flags: Flags) -> Confinement:
    def added(flag: str) -> Sequence[str]:
        return (*flags.get(flag, ()), *flags.get(f"{flag}_add", ()))

    devices, requests = parse_devices(added("device"))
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
    rules = added("device_cgroup_rule")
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
