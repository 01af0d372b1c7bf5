"""Rows and warnings for `pyswarm volume target ls`, and the next steps that `pyswarm restore` prints."""

import fnmatch
import re
from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.cli.view.table import Row, column
from pyswarm.common.specs.storage.backup_labels import policy_of
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.common.values.human import ago
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume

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


def no_backup_warnings(services: Iterable[Service], volumes: Sequence[ManagedVolume]) -> list[str]:
    """Name the volumes that have no backup policy. A `local` one without a policy may have no record either."""
    mounts = [mount for service in services for mount in mounts_of(service.spec.task_template)]
    names = {mount.source for mount in mounts if is_node_local_volume(mount) and not mount.read_only}
    names |= {volume.name for volume in volumes if volume.cluster is not None}
    names -= {mount.source for mount in mounts if policy_of(mount).target}
    covered = [volume.name for volume in volumes if volume.policy.target]
    missing = sorted(name for name in names if not fnmatch.filter(covered, re.sub(r"\{\{.*?\}\}", "*", name)))
    remedy = "A restored cluster lacks their data. Run `pyswarm volume update --backup TARGET VOLUME` for each."
    return [f"these volumes are not backed up: {', '.join(missing)}. {remedy}"] if missing else []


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
