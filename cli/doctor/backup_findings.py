"""Report on backups and cluster volumes (pure). Findings are at most warnings, because the node itself still works."""

from collections.abc import Iterator, Sequence

from pyswarm.cli.doctor.facts import Finding, Pool
from pyswarm.cli.view.volumes.backup_problems import BackupOverview, backup_problems
from pyswarm.cli.view.volumes.retained_copies import copies_notice


def backup_findings(overview: BackupOverview, *, now: float) -> Iterator[Finding]:
    problems = list(backup_problems(overview))
    for problem in problems:
        subject = f"volume {problem.name} on {problem.node}" if problem.node else f"backup target {problem.name}"
        state = f"backup {problem.state}" if problem.node and problem.state != "lost" else problem.state
        yield Finding("backups", "warning", f"{subject}: {state}", problem.message)
    if overview.targets and not problems:
        scheduled = sum(bool(report.volume.policy.target) for report in overview.volumes)
        yield Finding("backups", "ok", f"no backup is overdue or has failed; volumes with a schedule: {scheduled}")
    for report in overview.volumes:
        if notice := copies_notice(report, now=now):
            yield Finding("copies", "warning" if notice.is_old else "note", notice.message, notice.remedy)


def cluster_volume_findings(overview: BackupOverview, nodes_without_btrfs: Sequence[str]) -> Iterator[Finding]:
    """Yield nothing if there are no cluster volumes, even if some nodes lack btrfs."""
    volumes = [info for report in overview.volumes if (info := report.cluster_info)]
    for info in volumes:
        for problem in info.status.problems:
            yield Finding("volumes", "warning", f"volume {info.volume.name}: {problem.message}", problem.remedy)
    if volumes and not any(info.status.problems for info in volumes):
        standbys = sum(info.standby_age_seconds is not None for info in volumes)
        yield Finding("volumes", "ok", f"cluster volumes: {len(volumes)}, with a standby: {standbys}")
    if volumes and nodes_without_btrfs:
        is_waiting = any(info.status.state == "new" and info.status.services for info in volumes)
        yield Finding(
            "btrfs",
            "warning" if is_waiting else "note",
            f"these nodes cannot hold cluster volumes: {_abbreviated_list(nodes_without_btrfs)}",
            "They need this version of pyswarm, a kernel with btrfs, and `apt install btrfs-progs`.",
        )


def older_agent_findings(node_names: Sequence[str]) -> Iterator[Finding]:
    if node_names:
        yield Finding(
            "agents",
            "warning",
            f"these nodes run an older version of pyswarm: {_abbreviated_list(node_names)}",
            "Upgrade them. Until then, a task there starts empty if its `local` volume has vanished, and an update "
            "can converge although its ports are not served.",
        )


def pool_findings(pool: Pool) -> Iterator[Finding]:
    if shortage := pool.volumes and pool.usage.shortage():
        remedy = (
            "Writes to all its volumes fail when it is full. Free space on this node's disk, or enlarge it. "
            "On a manager, `pyswarm volume ls --pools` shows which nodes have room for `pyswarm volume move`."
        )
        yield Finding("pool", "warning", f"this node's pool for cluster volumes {shortage}", remedy)
    if pool.error:
        yield Finding("pool", "warning", "this node's pool for cluster volumes cannot be used", pool.error)
    elif pool.volumes and not pool.has_btrfs_progs:
        message = "btrfs-progs is missing, so this node's cluster volumes cannot be moved or replicated"
        yield Finding("pool", "warning", message, "Run `apt install btrfs-progs`.")
    elif pool.volumes and not shortage:
        yield Finding("pool", "ok", f"cluster volumes with a copy on this node: {pool.volumes}")


def _abbreviated_list(names: Sequence[str]) -> str:
    return ", ".join(names[:5]) + (", ..." if names[5:] else "")
