"""Report on retained copies, pools and agents (pure). Failed backups and volumes are in alert_findings.py."""

from collections.abc import Iterator, Sequence

from pyswarm.cli.doctor.facts import Pool
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.cli.view.volumes.retained_copies import copies_notice
from pyswarm.common.specs.storage.backup_labels import OFF
from pyswarm.common.values.system_packages import DRBD_MODULE_ADVICE, install_advice


def copy_findings(overview: BackupOverview, *, now: float) -> Iterator[Finding]:
    for report in overview.volumes:
        if notice := copies_notice(report, now=now):
            yield Finding("copies", "warning" if notice.is_old else "note", notice.message, notice.remedy)


def target_findings(overview: BackupOverview) -> Iterator[Finding]:
    """Earlier releases accepted a target named `off`."""
    if any(target.id == OFF for target in overview.targets):
        yield Finding(
            "backups",
            "warning",
            "a backup target is named off, but volumes with `--backup off` or `backup: off` are not backed up",
            "Create a target with another name and URL, and name it for these volumes; `pyswarm volume ls` shows them.",
        )


def btrfs_findings(overview: BackupOverview, nodes_without_btrfs: Sequence[str]) -> Iterator[Finding]:
    """Yield nothing if there are no cluster volumes, even if some nodes lack btrfs."""
    volumes = [info for report in overview.volumes if (info := report.cluster_info)]
    if volumes and nodes_without_btrfs:
        is_waiting = any(info.status.state == "new" and info.status.services for info in volumes)
        yield Finding(
            "btrfs",
            "warning" if is_waiting else "note",
            f"these nodes cannot hold cluster volumes: {_abbreviated_list(nodes_without_btrfs)}",
            f"They need this version of pyswarm, a kernel with btrfs, and {install_advice('btrfs-progs')}.",
        )


def pool_findings(pool: Pool) -> Iterator[Finding]:
    if shortage := pool.volumes and pool.usage.shortage():
        remedy = (
            "Writes to all its volumes fail when it is full. Free space on this node's disk, or enlarge it. "
            "On a manager, `pyswarm volume ls --pools` shows which nodes have room for `pyswarm volume move`."
        )
        yield Finding("pool", "warning", f"this node's pool for cluster volumes {shortage}", remedy)
    if pool.sync_refusal:
        message = f"this node's volumes with `standby: sync` cannot be used: {pool.sync_refusal}"
        remedy = f"They need drbd-utils ({install_advice('drbd-utils')}), and a kernel's DRBD 8.4 to themselves."
        yield Finding("pool", "warning", message, f"{remedy} {DRBD_MODULE_ADVICE}")
    if pool.error:
        yield Finding("pool", "warning", "this node's pool for cluster volumes cannot be used", pool.error)
    elif pool.volumes and not pool.has_btrfs_progs:
        message = "btrfs-progs is missing, so this node's cluster volumes cannot be moved or replicated"
        yield Finding("pool", "warning", message, f"Run {install_advice('btrfs-progs')}.")
    elif pool.volumes and not shortage:
        yield Finding("pool", "ok", f"cluster volumes with a copy on this node: {pool.volumes}")


def _abbreviated_list(names: Sequence[str]) -> str:
    return ", ".join(names[:5]) + (", ..." if names[5:] else "")
