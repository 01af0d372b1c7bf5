"""Translate a change of a volume's list of backups into the actions and attributes of user events (pure)."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from pyswarm.proto.model.volumes import Backup, ManagedVolume

BACKUPS_MAX: Final = 500
"""The maximum number of backups that a volume's record lists. The repository may have more."""


def backup_events(old: ManagedVolume, new: ManagedVolume) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the events, except for backups to the policy's target: those are derived from the volume's status."""
    if old.backups == new.backups:
        return
    before, after = ({(b.target, b.id): b for b in volume.backups} for volume in (old, new))
    for latest in new.backups[-1:]:
        if new.policy.target not in ("", latest.target) and (latest.target, latest.id) not in before:
            yield "backup", _attributes(latest)
    for key, backup in before.items():
        if key in after and after[key].is_protected != backup.is_protected:
            yield "backup-protected" if after[key].is_protected else "backup-unprotected", _attributes(backup)
        elif key not in after and len(after) < BACKUPS_MAX:  # a full list may merely have dropped it
            yield "backup-expired", _attributes(backup)


def _attributes(backup: Backup) -> dict[str, str]:
    created = datetime.fromtimestamp(backup.created_at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {"backup": backup.id, "target": backup.target, "created": created}
