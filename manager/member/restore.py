r"""Restore a backup as a single-manager cluster, on a machine that is not in a cluster.

    echo '{"file": "…", "key": "PYSWARM-BACKUP-1-…", "raft_id": "…", "advertise_addr": "10.0.0.1"}' \\
        | python -m pyswarm.manager.member.restore --root ROOT

A one-shot command that pyswarmd runs for `pyswarm restore`. The cluster id, certificate authority, join tokens,
services, secrets, configs and worker nodes come from the backup. This machine becomes a new node, and the only manager.
Backup targets are paused, so that a rehearsal cannot write to the backups of a cluster that still runs.
restored_automation.py does the same for notifications, reboots and the floating address.
restored_images.py prepares rollbacks for the services whose images were not saved.
"""

from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from pyswarm.common.backup.backup_file import BackupReader, BackupUnreadable, parse_key
from pyswarm.common.backup.missing_images import SavedImages, ServiceWithoutImages
from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.daemon import one_shot
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.log import get_logger
from pyswarm.common.pki.ca_options import decode_ca
from pyswarm.common.pki.external_ca import validate_external_cas
from pyswarm.common.pki.identity import expiry_of
from pyswarm.common.pki.unlock_key import format_unlock_key
from pyswarm.common.stored_paths import path_exists
from pyswarm.manager.config import join_host_port
from pyswarm.manager.core.ca.lifetimes import with_certificate_until
from pyswarm.manager.features.backups.targets import pause_targets
from pyswarm.manager.member.first_manager import certify_first_manager
from pyswarm.manager.member.recover import REVISION_BUMP, make_only_manager, replace_state
from pyswarm.manager.member.restored_automation import automation_in_use, pause_automation
from pyswarm.manager.member.restored_images import prepare_rollbacks
from pyswarm.manager.member.state_lock import lock_state
from pyswarm.manager.member.stranded_volumes import stranded_volumes
from pyswarm.manager.migrations.offline import migrate_offline
from pyswarm.manager.raft.disk.recovery import write_initial_state
from pyswarm.manager.raft.port import Member
from pyswarm.manager.sealing.keys import Kek, create_key_file
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.snapshot_codec import SnapshotDamaged
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.unreplicated import write_entry
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import Cluster, Node, NodeStatus
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume
from pyswarm.proto.paths import API_PORT, RAFT_PORT, NodePaths

log = get_logger(__name__)

FIRST_TERM = 1


def restore(paths: NodePaths, options: dict[str, Any], clock: Clock, entropy: Entropy) -> dict[str, Any]:
    """Write the certificates and state of the restored cluster's first manager, and return its ids.

    An autolocked cluster stays autolocked under the same unlock key, which the result includes for pyswarmd.

    Raises FailedPrecondition if this machine is already a node or an external CA does not sign, or BackupUnreadable.
    """
    if path_exists(paths.node_file):
        raise FailedPrecondition(
            "this machine is already part of a cluster", remedy="Leave the cluster first: `pyswarm leave`."
        )
    store, version = _load_backup(Path(options["file"]), parse_key(str(options["key"])))
    migrate_offline(store, now=clock.now(), entropy=entropy)
    index = version + REVISION_BUMP
    automation = automation_in_use(store.view)
    rollbacks, without_images = _prepare_rollbacks(store.view, options, now=clock.now())
    write_entry(store, rollbacks, index=index - 5, entropy=entropy)
    write_entry(store, pause_automation(store.view, now=clock.now()).changes, index=index - 4, entropy=entropy)
    cluster = store.view.cluster
    if cluster is None:
        raise BackupUnreadable(f"the backup {options['file']} holds no cluster state to restore")
    node_id = entropy.new_id()
    address = str(options["advertise_addr"])
    host = str(options.get("advertise_name") or address)
    raft_addr = join_host_port(host, int(options.get("raft_port", RAFT_PORT)))
    api_addr = join_host_port(host, int(options.get("port", API_PORT)))
    member = Member(str(options["raft_id"]), node_id, raft_addr, api_addr)
    spec, status = NodeSpec(role=Role.MANAGER), NodeStatus(addr=address)
    node = Node(id=node_id, created_at=clock.now(), spec=spec, role=Role.MANAGER, status=status)
    cluster = _with_external_cas(cluster, options)
    certificates = certify_first_manager(paths, cluster, node_id=node_id, clock=clock)
    cluster = with_certificate_until(cluster, expiry_of(certificates.certificate), now=clock.now())
    changes = (Create(node),) if cluster == store.view.cluster else (Create(node), Update(cluster))
    paused = pause_targets(
        store.view, source_name=str(options.get("target_name", "")), source_url=str(options.get("target_url", ""))
    )
    write_entry(store, (*changes, *paused.changes), index=index - 3, entropy=entropy)
    removed = make_only_manager(store, member, index=index, clock=clock, entropy=entropy)
    kek = _kek_of(store)
    sealer = create_key_file(paths.manager / "sealing", kek=kek, certificates=certificates).sealer
    replace_state(
        paths.manager / "raft",
        lambda new: write_initial_state(
            new, sealer=sealer, member=member, machine=store, index=index, term=FIRST_TERM, entropy=entropy
        ),
    )
    return {
        "unlock_key": format_unlock_key(kek.key) if kek.key else "",
        "node_id": node_id,
        "cluster_id": cluster.id,
        "raft_id": member.raft_id,
        "removed": removed,
        "stranded": stranded_volumes(store.view, paths, node_id),
        "targets": [target.id for target in store.view.all(BackupTarget)],
        "backed_up_volumes": sorted(
            {volume.name for volume in store.view.all(ManagedVolume) if volume.backups or volume.policy.target}
        ),
        "automation": automation,
        "services_without_images": msgspec.to_builtins(without_images),
        "services": store.view.count("service"),
        "nodes": store.view.count("node"),
    }


def _prepare_rollbacks(
    restored: Snapshot, options: dict[str, Any], *, now: float
) -> tuple[tuple[Change, ...], list[ServiceWithoutImages]]:
    """`pyswarm restore` gives the option `saved_images_file` only for a backup that lacks images."""
    if not (file := options.get("saved_images_file")):
        return (), []

    saved = msgspec.json.decode(Path(file).read_bytes(), type=SavedImages)
    whole = Store()
    if saved.whole_backup_file:
        try:
            whole, _ = _load_backup(Path(saved.whole_backup_file), parse_key(str(options["key"])))
        except BackupUnreadable as error:
            log.warning("failed to read the newest whole backup; restoring without its images", reason=error.message)
    return prepare_rollbacks(restored, whole=whole.view, saved_digests=saved.digests, now=now)


def _with_external_cas(cluster: Cluster, options: dict[str, Any]) -> Cluster:
    """Apply `restore --external-ca`: the CA's servers may have moved since the backup."""
    if (supplied := decode_ca(options)) is None:
        return cluster
    if not cluster.root_ca.external_cas:
        raise InvalidArgument(
            "--external-ca was given, but the cluster in this backup signs with its own key", remedy="Remove the flag."
        )
    return replace(cluster, root_ca=replace(cluster.root_ca, external_cas=validate_external_cas(supplied.external_cas)))


def _kek_of(store: Store) -> Kek:
    """Return the key encryption key of the restored cluster object, at its current version."""
    cluster = store.view.cluster
    assert cluster is not None, "checked when the backup was read"
    return Kek(cluster.unlock_key, cluster.version)


def _load_backup(file: Path, key: bytes) -> tuple[Store, int]:
    store = Store()
    with BackupReader(file, key) as backup:
        version = backup.metadata.version
        try:
            store.restore(version, backup.chunks())
        except SnapshotDamaged as error:
            raise BackupUnreadable(f"the cluster state in backup {file} is damaged: {error.message}") from error
    return store, version


def main() -> None:
    """Entry point: reads JSON options from standard input and writes a JSON result to standard output."""

    def work(paths: NodePaths, options: dict[str, Any]) -> dict[str, Any]:
        lock_state(paths)
        return restore(paths, options, SYSTEM_CLOCK, SYSTEM_ENTROPY)

    one_shot.run(work, description="create a single-manager cluster from a backup", creates_node=True)


if __name__ == "__main__":
    main()
