"""Rows for `pyswarm volume target browse`: a target's volumes, their backups, and the files in one (pure)."""

import stat
from collections.abc import Sequence
from typing import Final

from pyswarm.cli.view.table import Row, column
from pyswarm.cli.view.volumes.managed_volumes import backup_details
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, natural_key, size
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.volumes import Backup
from pyswarm.proto.v1 import backup_targets_pb2 as pb

VOLUME_COLUMNS: Final = (
    column("VOLUME", "Name"),
    column("VOLUME ID", "VolumeID"),
    column("STATUS", "Status"),
    column("NODE", "Node"),
)
BACKUP_COLUMNS: Final = (
    column("ID", "ID"),
    column("CREATED", "CreatedSince"),
    column("SIZE", "Size"),
    column("VOLUME ID", "VolumeID"),
    column("DETAILS", "Details"),
)
FILE_COLUMNS: Final = (
    column("MODE", "Mode"),
    column("OWNER", "Owner"),
    column("SIZE", "Size"),
    column("MODIFIED", "ModifiedAt"),
    column("PATH", "Path"),
)

_YEAR_3000: Final = 32_503_680_000
_TYPE_LETTERS: Final = {"file": "-", "dir": "d", "symlink": "l", "dev": "b", "chardev": "c", "fifo": "p"}


def volume_rows(volumes: Sequence[pb.TargetVolume]) -> list[Row]:
    return [
        {
            "Name": volume.name,
            "VolumeID": volume.id,
            "Status": "removed" if volume.is_removed else "exists",
            "Node": volume.node_name,
        }
        for volume in sorted(volumes, key=lambda volume: (natural_key(volume.name), volume.is_removed))
    ]


def backup_rows(backups: Sequence[pb.TargetBackup], *, now: float) -> list[Row]:
    """Return a row for each backup, newest first."""
    return [_backup_row(entry, now) for entry in sorted(backups, key=lambda entry: -entry.backup.created_at)]


def _backup_row(entry: pb.TargetBackup, now: float) -> Row:
    backup = from_message(entry.backup, Backup)
    return {
        "ID": backup.id,
        "CreatedAt": rfc3339_micros(backup.created_at),
        "CreatedSince": ago(backup.created_at, now),
        "Size": size(backup.size_bytes),
        "SizeBytes": backup.size_bytes,
        "Name": entry.volume.name,
        "VolumeID": entry.volume.id,
        "Protected": backup.is_protected,
        "Details": ", ".join(filter(None, ("volume removed" * entry.volume.is_removed, backup_details(backup)))),
    }


def file_rows(files: Sequence[pb.BackupFile]) -> list[Row]:
    return [
        {
            "Path": file.path,
            "Type": file.type,
            "Mode": _TYPE_LETTERS.get(file.type, "?") + stat.filemode(file.permissions & 0o777)[1:],
            "Owner": f"{file.uid}:{file.gid}",
            "Size": size(file.size_bytes) if file.type == "file" else "",
            "SizeBytes": file.size_bytes,
            "ModifiedAt": _time_of(file),
        }
        for file in files
    ]


def _time_of(file: pb.BackupFile) -> str:
    """Format the modification time, or return "" if it is outside the range that every platform can format."""
    return rfc3339_micros(file.modified_at)[:19] + "Z" if 0 < file.modified_at < _YEAR_3000 else ""


def protection_line(entry: pb.TargetBackup, *, now: float) -> str:
    backup = entry.backup
    subject = (
        f"Backup {backup.id} of {entry.volume.name} in {backup.target} (made {ago(backup.created_at, now).lower()})"
    )
    if backup.is_protected:
        return f"{subject} is protected from expiry."
    return f"{subject} is not protected: it can expire with the next scheduled backup."


def ownership_hint(file: pb.BackupFile) -> str:
    """Remind the user to set the owner and mode. A task that cannot read the file may fail to start again."""
    return (
        f"In the volume it had the owner {file.uid}:{file.gid} and the mode {file.permissions:04o}. "
        "Set both before you put it back: `pyswarm service cp` copies those of the local file."
    )
