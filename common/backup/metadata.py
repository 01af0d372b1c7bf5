"""Backup metadata. Separate from backup_file.py so that clients that make no backup do not import cryptography."""

from msgspec import Struct


class BackupMetadata(Struct, frozen=True):
    """`version` is the store's version; `created_at` is in seconds since the epoch."""

    cluster_id: str
    version: int
    created_at: float
    server_version: str
