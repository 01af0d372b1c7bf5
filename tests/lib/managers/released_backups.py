"""Backups that released versions have made, in tests/manager/migrations.

`released/7de8cba` is of the version of that commit: `pyswarm backup` of a cluster of one manager and one worker, with
replicated and global services, jobs, a schedule, a stack, a secret and configs, and the key that opens it.
`released/7e450e6c` is the same cluster after an upgrade to that version, with a stack on overlay networks added.
`released/f4c4e27c` adds a route with its proxy, a cluster volume with a backup target, a StatefulSet and a user.
`released/6106a13d` adds a project that was deployed with `up`, a protected route and a notification destination.
`released/1ea9e419` adds a second project.
`released/5497112b` adds a third, a paused update, and `ledger`, whose previous version has its volume on the worker.
"""

from pathlib import Path

from pyswarm.common.backup.backup_file import BackupReader, parse_key
from pyswarm.manager.store.store import Store

RELEASED = Path(__file__).parents[2] / "manager" / "migrations" / "released"
RELEASES = ("7de8cba", "7e450e6c", "f4c4e27c", "6106a13d", "1ea9e419", "5497112b")


def read_backup(commit: str) -> tuple[Store, list[bytes]]:
    folder = RELEASED / commit
    with BackupReader(folder / "cluster-backup", parse_key((folder / "backup.key").read_text())) as backup:
        chunks = list(backup.chunks())
    store = Store()
    store.restore(backup.metadata.version, chunks)
    return store, chunks
