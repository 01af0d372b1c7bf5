"""Translate a change of a volume's list of backups into the actions and attributes of user events (pure)."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from pyswarm.proto.model.volumes import Backup, ManagedVolume

BACKUPS_MAX: Final = 500
"""The backups that a volume's record lists. The repository may have more."""


def backup_events(old: ManagedVolume, new: ManagedVolume) -> Iterator[tuple[str, dict[str, str]]]:
    """A backup to the policy's target is not among them: its event follows from the volume's status."""
    if old.backups == new.backups:
        return
    before, after = ({(each.target, each.id): each for each in volume.backups} for volume in (old, new))
    for latest in new.backups[-1:]:
        if new.policy.target not in ("", latest.target) and (latest.target, latest.id) not in before:
            yield "backup", _attributes(latest)
    for key, backup in before.items():
        if key in after and after[key].is_protected != backup.is_protected:
            yield "backup-protected" if after[key].is_protected else "backup-unprotected", _attributes(backup)
        elif key not in after and len(after) < BACKUPS_MAX:  # otherwise it may only have lost its place in the list
            yield "backup-expired", _attributes(backup)


def _attributes(backup: Backup) -> dict[str, str]:
    created = datetime.fromtimestamp(backup.created_at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {"backup": backup.id, "target": backup.target, "created": created}
