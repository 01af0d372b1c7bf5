"""Report the copies that moves and restores have kept, for `doctor`, `volume ls` and `system df --nodes` (pure).

Only the copies of a cluster volume's move and of `down --volumes` expire. The user must delete the others.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.common.rules.storage.disk_totals import Totals
from pyswarm.common.values.human import ago, size

FORGOTTEN_AFTER_SECONDS: Final = 7 * 86_400
RETAINED_COPIES: Final = "Saved Copies"
"""The value of the TYPE column in `system df --nodes`."""

KEEP_REMEDY: Final = "The volume's own data is not usable now, so a copy may be the newest data that is left."


class CopiesNotice(NamedTuple):
    """A notice about retained copies. `is_old` is true if a copy is no longer needed and was probably forgotten."""

    message: str
    remedy: str
    is_old: bool


def copies_notice(report: VolumeReport, *, now: float) -> CopiesNotice | None:
    """Describe a volume's copies. Expiring copies are omitted, as are diverged copies, which the managers report."""
    copies = [copy for copy in report.retained_copies if copy.expires_at < now and not copy.is_diverged]
    if not copies:
        return None
    name, total_bytes = report.volume.name, sum(copy.size_bytes for copy in copies)
    nodes = ", ".join(sorted({copy.node_name or copy.node_id for copy in copies}))
    count = "a saved copy" if len(copies) == 1 else f"{len(copies)} saved copies"
    message = f"volume {name} has {count} on {nodes}" + (f" ({size(total_bytes)})" if total_bytes else "")
    history = f"`pyswarm volume history {name}` lists the copies."
    if may_need_copies(report):
        return CopiesNotice(message, f"Delete none. {KEEP_REMEDY} {history}", False)
    created_at = min(copy.created_at for copy in copies)
    if is_old := now - created_at >= FORGOTTEN_AFTER_SECONDS:
        message += f", {'the oldest ' * (len(copies) > 1)}from {ago(created_at, now)}"
    remedy = f"{history} Once you have checked the volume's data, `pyswarm volume discard {name} ID` deletes one."
    return CopiesNotice(message, remedy, is_old)


def old_copy_warnings(reports: Iterable[VolumeReport], *, now: float) -> list[str]:
    notices = filter(None, (copies_notice(report, now=now) for report in reports))
    return [f"{notice.message}. {notice.remedy}" for notice in notices if notice.is_old]


def may_need_copies(report: VolumeReport) -> bool:
    return report.is_data_lost or (report.cluster_status is not None and report.cluster_status.state == "conflict")


def copy_totals(reports: Iterable[VolumeReport]) -> dict[str, Totals]:
    """Return the totals by node id. Only a cluster volume's expiring copies are sure to hold no unique writes."""
    totals: dict[str, Totals] = {}
    for report in reports:
        for copy in report.retained_copies:
            previous = totals.get(copy.node_id, Totals(RETAINED_COPIES, 0, 0, 0, 0))
            is_reclaimable = copy.expires_at and report.volume.cluster is not None and not may_need_copies(report)
            totals[copy.node_id] = previous._replace(
                objects=previous.objects + 1,
                size_bytes=previous.size_bytes + copy.size_bytes,
                reclaimable_bytes=previous.reclaimable_bytes + (copy.size_bytes if is_reclaimable else 0),
            )
    return totals
