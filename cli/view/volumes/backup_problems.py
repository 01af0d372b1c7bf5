"""List the problems with backups and cluster volumes, for `doctor` and the dashboard (pure)."""

from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from msgspec import Struct

from pyswarm.cli.view.volumes.managed_volumes import UNHEALTHY_STATES, VolumeReport
from pyswarm.proto.model.volumes import BackupTarget


class BackupOverview(Struct, frozen=True):
    """The managed volumes and the backup targets that the caller may see. Older managers have neither."""

    volumes: tuple[VolumeReport, ...] = ()
    targets: tuple[BackupTarget, ...] = ()


class BackupProblem(NamedTuple):
    """A problem with a volume or a backup target. `message` has the cause and the remedy.

    `state` is "failed", "overdue", "paused", "lost", or the kind of a `VolumeProblem`.
    """

    kind: Literal["target", "volume"]
    name: str
    node: str
    state: str
    message: str


def backup_problems(overview: BackupOverview) -> Iterator[BackupProblem]:
    """Yield the backup problems. A paused target is reported once, not for each volume that uses it."""
    for target in overview.targets:
        if target.is_paused:
            message = f"nothing is backed up to it. `pyswarm volume target resume {target.id}` resumes it."
            yield BackupProblem("target", target.id, "", "paused", message)
        elif target.cluster_backup.error:
            message = f"the backup of the cluster's state failed: {target.cluster_backup.error}"
            yield BackupProblem("target", target.id, "", "failed", message)
    paused_targets = {target.id for target in overview.targets if target.is_paused}
    for report in overview.volumes:
        volume = report.volume
        if (problem := report.data_problem) is not None:
            yield BackupProblem("volume", volume.name, report.node, "lost", f"{problem.message}. {problem.remedy}")
        elif report.is_node_lost and volume.cluster is None:  # the managers are of an older version
            has_backups = volume.backups or volume.policy.target
            remedy = f", or run `pyswarm volume restore {volume.name}`." if has_backups else "; it has no backup."
            message = f"its node is down or removed. Bring the node back{remedy}"
            yield BackupProblem("volume", volume.name, report.node, "lost", message)
        elif report.backup_state in UNHEALTHY_STATES and volume.policy.target not in paused_targets:
            yield BackupProblem("volume", volume.name, report.node, report.backup_state, report.backup_problem)


def cluster_volume_problems(reports: Iterable[VolumeReport]) -> Iterator[BackupProblem]:
    for report in reports:
        for problem in report.cluster_status.problems if report.cluster_status else ():
            message = f"{problem.message.removesuffix('.')}. {problem.remedy}".rstrip()
            yield BackupProblem("volume", report.volume.name, report.node, problem.kind, message)
