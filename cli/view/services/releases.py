"""Render a stack's history, and the differences between its releases (pure)."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from pyswarm.cli.view.table import Row, column
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.convergence.model import ServiceProgress
from pyswarm.common.rules.releases import describe_failure, describe_hand_changes, describe_phase, describe_point
from pyswarm.common.values.human import ago, iso_time
from pyswarm.proto.model.releases import Phase, ReleaseStatus

RELEASE_COLUMNS = (
    column("RELEASE", "Release"),
    column("ACTION", "Action"),
    column("USER", "User"),
    column("SUBMITTED", "Submitted"),
    column("COMMIT", "Commit"),
    column("STATUS", "Status"),
    column("DETAILS", "Details"),
)


class ObjectDiff(Struct, frozen=True):
    """`action` is added, removed or changed."""

    kind: str = ""
    name: str = ""
    action: str = ""
    differences: tuple[str, ...] = ()


class ReleaseProgress(Struct, frozen=True):
    status: ReleaseStatus
    services: Sequence[ServiceProgress]


def release_row(status: ReleaseStatus, *, is_current: bool, now: float) -> Row:
    commit, dash, dirty = status.commit.partition("-")
    return {
        "Number": status.number,
        "Release": f"{status.number} *" if is_current else str(status.number),
        "Current": is_current,
        "Action": status.action,
        "User": status.user,
        "Submitted": ago(status.submitted_at, now) if status.submitted_at else "",
        "SubmittedAt": iso_time(status.submitted_at) if status.submitted_at else "",
        "Commit": commit[:12] + dash + dirty,
        "Status": describe_phase(status),
        "Details": "; ".join(_details(status)),
    }


def _details(status: ReleaseStatus) -> Iterator[str]:
    if status.failure is not None:
        yield describe_failure(status.failure)
    elif status.phase in (Phase.WAITING, Phase.SUPERSEDED):
        yield status.note
    yield from (f"overwrote {line}" for line in describe_hand_changes(status.reverted))
    yield from (f"then by hand {line}" for line in describe_hand_changes(status.changed_by_hand))
    yield from (f"its image {image} is lost" for image in status.lost_images)
    if status.point is not None and status.stage:
        yield from describe_point(status.point)
    yield from status.data_notes


def diff_lines(kind: str, name: str, action: str, differences: Sequence[str]) -> Iterator[str]:
    yield escape_line(f"{kind.title()} {name}: {action}")
    yield from (escape_line(f"  {line}") for line in differences)
