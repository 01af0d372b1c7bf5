"""Validate and interpret the options and mounts of the volume driver `cluster` (pure).

A mount with this driver creates its volume. Docker's `type: cluster`, which mounts an existing one, is the same mount
with the single option `external`.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.problems import problems_from, raise_if_any
from pyswarm.common.specs.storage.backup_labels import OFF, TARGET_LABEL, policy_problems
from pyswarm.common.specs.storage.volume_options import CLUSTER as CLUSTER
from pyswarm.common.specs.storage.volume_options import EXISTING_VOLUME, is_existing_cluster_mount
from pyswarm.common.specs.storage.volume_options import is_cluster_mount as is_cluster_mount
from pyswarm.common.template.placeholders import expand_placeholders, has_placeholder
from pyswarm.common.values.keep_policy import parse_keep
from pyswarm.common.values.units import format_bytes, parse_bytes, parse_duration
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, TaskSpec, map_containers, mounts_of
from pyswarm.proto.model.volumes import BackupPolicy

INSTALL_REMEDY: Final = (
    "Install btrfs-progs on the node and restart its pyswarmd. It also needs btrfs in its kernel, and this version of "
    "pyswarm with its own runtime."
)

SLOTS_MAX: Final = 500
"""The maximum number of slots with their own volumes in one service. The volumes are written with the service."""

STANDBY_MIN_SECONDS: Final = 10.0
SYNC: Final = "sync"
DEVICE_MIN_BYTES: Final = 512 * 1024 * 1024
"""btrfs needs much of a smaller device for itself."""
LIMIT_MIN_BYTES: Final = 1024 * 1024
"""A smaller limit is nearly always a size without its unit."""

DEFAULT_SNAPSHOT_KEEP: Final = "last=12,daily=7"
SCHEDULED_SNAPSHOTS_MAX: Final = 32
"""With quotas, each snapshot slows down the commits of its whole pool."""

SNAPSHOT_OPTIONS: Final = ("snapshot-schedule", "snapshot-keep")

_BACKUP_OPTIONS: Final = ("backup", "backup-schedule", "backup-keep")

GROUP_OPTIONS: Final = ("standby", "standby-spread", *_BACKUP_OPTIONS, *SNAPSHOT_OPTIONS)
"""The options that must be equal for all volumes that one task mounts."""

OPTIONS: Final = (*GROUP_OPTIONS, "required-bytes", "limit-bytes", "availability", "failover", "sharing")

_FIRST_DEVICE_PORT: Final = 61000
"""Above Linux's default range of ephemeral ports."""

_VALUE_LENGTH_MAX: Final = 256
_PARSERS: Final = {"standby": parse_duration, "required-bytes": parse_bytes, "limit-bytes": parse_bytes}
_CHOICES: Final = {"availability": ("active", "pause", "drain"), "failover": ("manual", "auto"), "sharing": ("none",)}
_MANUAL_FAILOVER: Final = (
    "Remove it, or set `standby: sync`. Otherwise failover is manual: `pyswarm volume failover NAME`."
)


class ClusterOptions(NamedTuple):
    """0 means no standby, no reservation and no limit. Without a `snapshot_schedule`, no snapshots are scheduled."""

    standby_seconds: float
    standby_spread: str
    required_bytes: int
    limit_bytes: int
    availability: str
    backup: BackupPolicy
    snapshot_schedule: str
    snapshot_keep: str
    is_sync: bool
    """`standby: sync`, for which `standby_seconds` is 0."""

    @property
    def has_standby(self) -> bool:
        return self.is_sync or self.standby_seconds > 0


def device_port(number: int) -> int:
    """Return the TCP port on which both ends of a synchronous standby's DRBD device listen, inside the tunnel."""
    return _FIRST_DEVICE_PORT + number


def has_cluster_mount(task: TaskSpec) -> bool:
    mounts = mounts_of(task)
    return bool(mounts) and any(map(is_cluster_mount, mounts))


def cluster_mounts(task: TaskSpec, service_name: str, slot: int) -> dict[str, Mount]:
    """Return a slot's cluster volumes by name, each with the mount that configures it, if there is one."""
    mounts: dict[str, Mount] = {}
    for mount in filter(is_cluster_mount, mounts_of(task)):
        name = _volume_name(mount, service_name, slot)
        if name not in mounts or is_existing_cluster_mount(mounts[name]) or declared_options(mount):
            mounts[name] = mount
    return mounts


def slot_count(spec: ServiceSpec) -> int:
    """Return how many slots a service may have without a change of spec. The minimum is 1, even when scaled to 0."""
    job = spec.mode.replicated_job
    return (spec.replicas_max if job is None else job.total_completions) or 1


def without_cluster_options(task: TaskSpec) -> TaskSpec:
    """Return the task without its cluster volumes' options and labels, which can change while it runs."""

    def stripped(container: ContainerSpec) -> ContainerSpec:
        mounts = (replace(m, volume=EXISTING_VOLUME) if is_cluster_mount(m) else m for m in container.mounts)
        return replace(container, mounts=tuple(mounts))

    return map_containers(task, stripped) if has_cluster_mount(task) else task


def declared_options(mount: Mount) -> dict[str, str]:
    """Return the options that a cluster mount sets on its volume."""
    if mount.volume is None or is_existing_cluster_mount(mount):
        return {}
    return {key: value for key, value in mount.volume.options.items() if value}


def cluster_options(options: Mapping[str, str]) -> ClusterOptions:
    """Raises InvalidArgument."""
    raise_if_any("the cluster volume", cluster_option_problems(options))
    return _parsed(options)


def check_has_backup_target(name: str, options: Mapping[str, str], *, stored: Mapping[str, str]) -> None:
    """Raise InvalidArgument if a change leaves a schedule without a target. Options that were stored so may stay."""
    is_changed = any(options.get(key, "") != stored.get(key, "") for key in _BACKUP_OPTIONS)
    if is_changed and is_backup_target_missing(options):
        raise InvalidArgument(
            f"cluster volume {name} has backup-schedule or backup-keep, but no backup target",
            remedy="Set the option backup to a target of `pyswarm volume target ls`, or to off.",
        )


def is_backup_target_missing(options: Mapping[str, str]) -> bool:
    return not options.get("backup") and has_backup_options(options)


def has_backup_options(options: Mapping[str, str]) -> bool:
    return any(map(options.get, _BACKUP_OPTIONS))


def differing_group_options(first: Mapping[str, str], second: Mapping[str, str]) -> list[str]:
    """Return the `GROUP_OPTIONS` whose meaning differs between two volumes with valid options."""
    first_values, second_values = (
        (
            *(opts.standby_seconds or -opts.is_sync, opts.standby_spread),
            *(opts.backup.target, opts.backup.schedule, opts.backup.keep),
            *(opts.snapshot_schedule, opts.snapshot_keep),
        )
        for opts in map(_parsed, (first, second))
    )
    return [key for key, a, b in zip(GROUP_OPTIONS, first_values, second_values, strict=True) if a != b]


def cluster_option_problems(options: Mapping[str, str]) -> Iterator[Problem]:
    """Yield what is wrong with a volume's options. An empty value means the default."""
    if problems := [problem for key in options for problem in _value_problems(key, _value(options, key))]:
        yield from problems
        return
    parsed = _parsed(options)
    if 0 < parsed.standby_seconds < STANDBY_MIN_SECONDS:
        yield Problem(f"the standby interval {options['standby']} is too short", "Use at least 10s, sync, or off.")
    if options.get("failover") == "auto" and not parsed.is_sync:
        yield Problem("failover: auto is not supported without standby: sync", _MANUAL_FAILOVER)
    if parsed.is_sync and parsed.limit_bytes < DEVICE_MIN_BYTES:
        yield Problem(
            "standby: sync needs limit-bytes of at least 512M", "Set it, as in 20G. Both nodes allocate that much."
        )
    elif 0 < parsed.limit_bytes < LIMIT_MIN_BYTES:
        yield Problem(f"limit-bytes is only {format_bytes(parsed.limit_bytes)}", "Use at least 1M, as in 50G.")
    elif 0 < parsed.limit_bytes < parsed.required_bytes:
        yield Problem("required-bytes is more than limit-bytes", "Raise the limit, or reserve less.")
    yield from policy_problems(parsed.backup)


def cluster_mount_problems(mount: Mount) -> Iterator[Problem]:
    """Yield what is wrong with a mount for which `is_cluster_mount` holds."""
    assert mount.volume is not None, "it has a driver"
    if not mount.source:
        yield Problem("a cluster volume needs a name", "Name it: source=NAME.")
    elif has_placeholder(mount.source) and not is_volume_name(_volume_name(mount, "service", 10)):
        yield Problem(
            f"the name {mount.source[:80]!r} of a cluster volume is invalid, or would change with the task or its node",
            "Use letters, digits, `_`, `.`, `-`, {{.Service.Name}} and {{.Task.Slot}}.",
        )
    if any(key.startswith(TARGET_LABEL) for key in mount.volume.labels):
        yield Problem(
            f"the {TARGET_LABEL} labels are only for `local` volumes",
            "Replace them with the options backup, backup-schedule and backup-keep.",
        )
    if not is_existing_cluster_mount(mount):
        yield from cluster_option_problems(mount.volume.options)


def _volume_name(mount: Mount, service_name: str, slot: int) -> str:
    return expand_placeholders(mount.source, {".Service.Name": service_name, ".Task.Slot": str(slot)})


def _value(options: Mapping[str, str], key: str) -> str:
    value = options.get(key, "")
    if (key, value) == ("standby", SYNC):
        return ""
    return "" if value == OFF and key in ("standby", "backup", "snapshot-schedule") else value


def _parsed(options: Mapping[str, str]) -> ClusterOptions:
    return ClusterOptions(
        standby_seconds=parse_duration(_value(options, "standby") or "0"),
        standby_spread=options.get("standby-spread", "").removeprefix("node.labels."),
        required_bytes=parse_bytes(options.get("required-bytes") or "0"),
        limit_bytes=parse_bytes(options.get("limit-bytes") or "0"),
        availability=options.get("availability") or "active",
        backup=BackupPolicy(
            _value(options, "backup"), options.get("backup-schedule", ""), options.get("backup-keep", "")
        ),
        snapshot_schedule=_value(options, "snapshot-schedule"),
        snapshot_keep=options.get("snapshot-keep") or DEFAULT_SNAPSHOT_KEEP,
        is_sync=options.get("standby") == SYNC,
    )


def _value_problems(key: str, value: str) -> Iterator[Problem]:
    if key in ("failover-after", "max-loss"):
        yield Problem(f"the option {key} is not supported", _MANUAL_FAILOVER)
    elif key not in OPTIONS:
        yield Problem(f"the option {key[:80]!r} is unknown", f"The cluster driver accepts {', '.join(OPTIONS)}.")
    elif not value:
        return
    elif len(value) > _VALUE_LENGTH_MAX or not value.isprintable() or "{{" in value:
        yield Problem(
            f"the option {key} has an invalid value {value[:80]!r}",
            f"Use at most {_VALUE_LENGTH_MAX} printable characters, without placeholders.",
        )
    elif key == "sharing" and value in ("all", "readonly", "onewriter"):
        yield Problem(
            f"sharing: {value} is not supported",
            "One task at a time uses a cluster volume. Share it with a sidecar, or use an NFS volume.",
        )
    elif key in _CHOICES and value not in _CHOICES[key]:
        yield Problem(f"the option {key} is {value!r}", f"Set {key} to {' or '.join(_CHOICES[key])}.")
    elif key == "standby-spread" and (" " in value or "=" in value):
        yield Problem(f"standby-spread is {value!r}", "Give only the name of a node label, such as zone.")
    elif key in _PARSERS or key in SNAPSHOT_OPTIONS:
        for problem in problems_from(_PARSERS[key], value) if key in _PARSERS else _snapshot_problems(key, value):
            remedy = "Set it to sync, off, or an interval such as 1m30s." if key == "standby" else problem.remedy
            yield problem._replace(message=f"the option {key}: {problem.message}", remedy=remedy)


def _snapshot_problems(key: str, value: str) -> Iterator[Problem]:
    policy = BackupPolicy(schedule=value) if key == "snapshot-schedule" else BackupPolicy(keep=value)
    if problems := list(policy_problems(policy)):
        yield from problems
    elif policy.keep and (count := sum(parse_keep(value).values())) > SCHEDULED_SNAPSHOTS_MAX:
        yield Problem(
            f"it keeps up to {count} snapshots",
            f"Use counts that add up to at most {SCHEDULED_SNAPSHOTS_MAX}, and backups for a longer history.",
        )
