"""Decide which backups have expired under a retention policy (pure)."""

from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from pyswarm.common.restic.output import ResticSnapshot

MINIMUM_AGE_SECONDS: Final = 48 * 3600
"""Younger backups never expire. Otherwise the first backup after a mistake would replace the last good one."""

_PERIOD_FORMATS: Final = {"hourly": "%F %H", "daily": "%F", "weekly": "%G %V", "monthly": "%Y %m", "yearly": "%Y"}


def expired_snapshots(
    backups: Sequence[ResticSnapshot], keep: Mapping[str, int], *, now: float, protected_ids: Collection[str] = ()
) -> list[ResticSnapshot]:
    """Return the backups, given oldest first, that are neither recent, protected nor kept by a rule.

    As in `restic forget`, `daily=7` keeps the newest backup of each of the last seven days (UTC) that have one.
    Protected backups do not count towards a rule. An empty policy keeps every backup.
    """
    if not keep:
        return []
    backups = [backup for backup in backups if backup.id not in protected_ids]
    kept_ids = ids_kept_by_rules({backup.id: backup.created_at for backup in backups}, keep)
    kept_ids.update(backup.id for backup in backups if backup.created_at >= now - MINIMUM_AGE_SECONDS)
    return [backup for backup in backups if backup.id not in kept_ids]


def ids_kept_by_rules(created_at: Mapping[str, float], keep: Mapping[str, int]) -> set[str]:
    """Return the ids to keep, always including the newest. Also used for scheduled volume snapshots.

    `created_at` maps ids to timestamps, oldest first.
    """
    kept_ids = set(list(created_at)[-1:])
    for rule, count in keep.items():
        newest_by_period = {id if rule == "last" else _period_of(at, rule): id for id, at in created_at.items()}
        kept_ids.update(list(reversed(newest_by_period.values()))[:count])
    return kept_ids


def _period_of(created_at: float, rule: str) -> str:
    return datetime.fromtimestamp(created_at, UTC).strftime(_PERIOD_FORMATS[rule])
