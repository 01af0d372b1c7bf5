"""Read and validate the labels that give a volume its own backup policy, or turn its default one off (pure)."""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.problems import problems_from
from pyswarm.common.specs.storage.volume_options import is_cluster_mount, is_node_local_volume
from pyswarm.common.values.cron import check_schedule
from pyswarm.common.values.keep_policy import parse_keep
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import CronSchedule, Mount, ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.volumes import BackupPolicy

TARGET_LABEL: Final = "pyswarm.backup"
SCHEDULE_LABEL: Final = "pyswarm.backup-schedule"
KEEP_LABEL: Final = "pyswarm.backup-keep"
LIVE_LABEL: Final = "pyswarm.backup-live"

OFF: Final = "off"
"""In place of a target's name, this turns backups off."""

DEFAULT_LABEL: Final = "com.pyswarm.backup"
"""On a volume, or on a service for all its volumes: whether the cluster's first target covers them."""
ON: Final = "on"

_LABELS: Final = (TARGET_LABEL, SCHEDULE_LABEL, KEEP_LABEL, LIVE_LABEL)
_PER_TASK_PLACEHOLDERS: Final = (".Task.ID", ".Task.Name", ".Service.ID")


def labelled_mounts(task: TaskSpec) -> list[Mount]:
    """Return the mounts whose labels name a backup target."""
    return [mount for mount in mounts_of(task) if mount.volume and mount.volume.labels.get(TARGET_LABEL)]


def policy_of(mount: Mount) -> BackupPolicy:
    labels: Mapping[str, str] = mount.volume.labels if mount.volume else {}
    return BackupPolicy(
        target=labels.get(TARGET_LABEL, ""),
        schedule=labels.get(SCHEDULE_LABEL, ""),
        keep=labels.get(KEEP_LABEL, ""),
        is_live=labels.get(LIVE_LABEL, "").lower() == "true",
        is_from_labels=True,
    )


def gets_default_backups(spec: ServiceSpec, mount: Mount) -> bool:
    """Whether the first target covers the volume of a service's mount, unless that has a policy of its own."""
    labels: Mapping[str, str] = mount.volume.labels if mount.volume else {}
    if not can_be_backed_up(mount) or TARGET_LABEL in labels or spec.task_template.one_off is not None:
        return False

    return not is_opted_out(spec, mount)


def can_be_backed_up(mount: Mount) -> bool:
    return is_cluster_mount(mount) or _is_lasting_directory(mount)


def is_opted_out(spec: ServiceSpec, mount: Mount) -> bool:
    labels: Mapping[str, str] = mount.volume.labels if mount.volume else {}
    if TARGET_LABEL in labels:
        return not labels[TARGET_LABEL]
    return labels.get(DEFAULT_LABEL, spec.labels.get(DEFAULT_LABEL, ON)) != ON


def without_default_backups(spec: ServiceSpec) -> ServiceSpec:
    """Opt out, unless the service has the label already."""
    return replace(spec, labels={DEFAULT_LABEL: OFF, **spec.labels})


def default_label_problems(labels: Mapping[str, str]) -> Iterator[Problem]:
    if (value := labels.get(DEFAULT_LABEL, ON)) not in (ON, OFF):
        yield Problem(
            f"the label {DEFAULT_LABEL} has the unknown value {value[:80]!r}",
            f"Use {ON} or {OFF}. An admin chooses another target with `pyswarm volume update --backup TARGET VOLUME`.",
        )


def backup_label_problems(mount: Mount) -> Iterator[Problem]:
    """Yield the problems of a mount's backup labels. An empty target is valid: it turns backups off."""
    labels = mount.volume.labels if mount.volume else {}
    keys = [key for key in labels if key.startswith(TARGET_LABEL)]
    if not keys:
        return
    for key in keys:
        if key not in _LABELS:
            yield Problem(f"the label {key} is unknown", f"The labels for backups are {', '.join(_LABELS)}.")
    if TARGET_LABEL not in labels:
        yield Problem("its labels name no backup target", f"Add the label {TARGET_LABEL}=TARGET.")
    if labels.get(LIVE_LABEL, "").lower() not in ("", "true", "false"):
        yield Problem(f"the label {LIVE_LABEL} is {labels[LIVE_LABEL]!r}", f"Set {LIVE_LABEL} to true or false.")
    if labels.get(TARGET_LABEL) and not _is_lasting_directory(mount):
        yield Problem(
            "only named `local` volumes without options, which outlive their tasks, can be backed up",
            f"Remove the label {TARGET_LABEL}, and back the volume up with the tools of its storage.",
        )
    yield from policy_problems(policy_of(mount))


def lacks_target(policy: BackupPolicy) -> bool:
    """Whether a policy says how to back up, but not where to."""
    return not policy.target and bool(policy.schedule or policy.keep or policy.is_live)


def policy_problems(policy: BackupPolicy) -> Iterator[Problem]:
    if policy.schedule:
        yield from problems_from(lambda text: check_schedule(CronSchedule(text)), policy.schedule)
    if policy.keep:
        yield from problems_from(parse_keep, policy.keep)


def _is_lasting_directory(mount: Mount) -> bool:
    has_stable_name = not any(placeholder in mount.source for placeholder in _PER_TASK_PLACEHOLDERS)
    return has_stable_name and is_node_local_volume(mount) and not (mount.volume and mount.volume.options)
