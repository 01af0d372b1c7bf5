"""The overview of backups, and the problems that the leader reports with each cluster volume (pure)."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct

from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.proto.model.volumes import BackupTarget


class BackupOverview(Struct, frozen=True):
    """The managed volumes and the backup targets that the caller may see."""

    volumes: tuple[VolumeReport, ...] = ()
    targets: tuple[BackupTarget, ...] = ()


class BackupProblem(NamedTuple):
    """`state` is the kind of a `VolumeProblem`. `message` has the cause and the remedy."""

    name: str
    state: str
    message: str


def cluster_volume_problems(reports: Iterable[VolumeReport]) -> Iterator[BackupProblem]:
    for report in reports:
        for problem in report.cluster_status.problems if report.cluster_status else ():
            message = f"{problem.message.removesuffix('.')}. {problem.remedy}".rstrip()
            yield BackupProblem(report.volume.name, problem.kind, message)
