"""Rows for `pyswarm volume target ls`, and the next steps that `pyswarm restore` prints."""

from collections.abc import Sequence
from typing import Final

from pyswarm.cli.view.table import Row, column
from pyswarm.common.values.human import ago
from pyswarm.proto.model.volumes import BackupTarget

TARGET_COLUMNS: Final = (
    column("NAME", "Name"),
    column("URL", "URL"),
    column("CREDENTIALS", "Credentials"),
    column("STATUS", "Status"),
    column("CLUSTER BACKUP", "ClusterBackup"),
    column("ERROR", "Error"),
)


def target_row(target: BackupTarget, *, now: float) -> Row:
    status = target.cluster_backup
    return {
        "Name": target.id,
        "URL": target.url,
        "Credentials": target.credentials_secret,
        "Status": "paused" if target.is_paused else "failed" if status.error else "active",
        "ClusterBackup": ago(status.succeeded_at, now) if status.succeeded_at else "never",
        "Error": status.error.replace("\n", " "),
        "CreatedAt": ago(target.created_at, now),
    }


def steps_after_restore(targets: Sequence[str], volumes: Sequence[str], images_step: str = "") -> str:
    """Return the steps that bring back the volumes, the services and the backups."""
    check = "`pyswarm volume restore --all-lost` lists the services that cannot start, and how to fix each."
    if not targets:
        return f"\n\n{check}"
    steps = ["Join the other nodes, if there are any: `pyswarm join-token worker`."]
    # Before the next step: the updates that it suggests would replace the spec to which a rollback returns.
    if images_step:
        steps.append(images_step)
    if volumes:
        steps.append(
            "Restore the volumes whose nodes are lost: `pyswarm volume restore --all-lost`. Their services wait until "
            "then.\n   It also lists the services that cannot start, and how to fix each."
            f"\n   Volumes with backups: {', '.join(volumes)}."
        )
    else:
        steps.append(check)
    commands = ", ".join(f"`pyswarm volume target resume {name}`" for name in targets)
    steps.append(
        f"Unless the original cluster still runs, resume backups: {commands}.\n"
        "   If the addresses have changed, point your DNS names at the new nodes, and have each user run\n"
        "   `pyswarm context update NAME --address HOST`."
    )
    numbered = "\n".join(f"{number}. {step}" for number, step in enumerate(steps, 1))
    return f"\n\nBackup targets are paused: nothing is written to them. Next steps:\n\n{numbered}"
