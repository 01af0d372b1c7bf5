"""Force a new single-manager cluster from this manager's disk, after a permanent loss of quorum.

    echo '{"raft_id": "…", "advertise_addr": "10.0.0.1"}' | python -m pyswarm.manager.member.recover --root ROOT

A one-shot command that pyswarmd runs for `pyswarm init --force-new-cluster`, with the manager stopped
(docs/guides/managers.md). The cluster id, certificate authority, services, tasks and workers are preserved;
the other managers are removed and their certificates refused. The previous state is kept as a backup until the next
recovery that removes a manager.
"""

import shutil
from pathlib import Path
from typing import Any, Final

from pyswarm.common.atomic_file import sync_directory
from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.common.node.node_record import NodeRecord, read_node_record
from pyswarm.common.pki.unlock_key import parse_unlock_key
from pyswarm.common.stored_paths import path_exists
from pyswarm.manager.api.audit.log import AuditLogs
from pyswarm.manager.config import join_host_port
from pyswarm.manager.core.operations.nodes import keep_only_manager
from pyswarm.manager.features.volumes.inventory.progress import expect_inventories
from pyswarm.manager.features.volumes.recovery import end_after_cluster_restore
from pyswarm.manager.member.state_lock import lock_state
from pyswarm.manager.member.stranded_volumes import stranded_volumes
from pyswarm.manager.migrations.offline import migrate_offline
from pyswarm.manager.raft.disk.recovery import replay_state, write_initial_state
from pyswarm.manager.raft.port import Member
from pyswarm.manager.sealing.keys import open_sealer
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.unreplicated import write_entry
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import ManagerStatus
from pyswarm.proto.model.states import Reachability
from pyswarm.proto.paths import NodePaths

REPLACED_DIRECTORY = "raft.replaced"
"""The directory to which the previous state is moved."""

LATEST_REPLACED_DIRECTORY = "raft.replaced.latest"
"""Used instead by a repeated recovery, which must not overwrite the state from before the first one."""

STAGING_DIRECTORY = "raft.new"
"""The directory in which the new state is written."""

REVISION_BUMP: Final = 1_000_000_000
"""How many versions the new cluster skips (like etcd's `--bump-revision`): more than the old cluster can have issued
since this disk was written. A client that updates or resumes a watch with an old version then gets an error, instead of
being matched to an unrelated version of the new cluster.
"""


def recover(paths: NodePaths, options: dict[str, Any], clock: Clock, entropy: Entropy) -> dict[str, Any]:
    """Replace this manager's Raft state with one in which it is the only member.

    Raises FailedPrecondition if the node is not a manager or has no state, and Locked if none of the `unlock_keys` in
    the options opens it. Nothing is changed in those cases.
    """
    node = _this_manager(paths)
    directory = paths.manager / "raft"
    undo_interrupted_replace(directory)
    unlock_keys = [parse_unlock_key(text) for text in options.get("unlock_keys", ())]
    sealer = open_sealer(paths.manager / "sealing", unlock_keys=unlock_keys)
    # The new state is a snapshot, so records that the audit log still lacks could not be replayed later.
    store = Store(audit=AuditLogs(paths).replicated)
    last_index, term = replay_state(directory, sealer=sealer, machine=store)
    migrate_offline(store, now=clock.now(), entropy=entropy)
    index = last_index + REVISION_BUMP
    address = str(options.get("advertise_addr") or node.advertise_addr)
    host = str(options.get("advertise_name") or options.get("advertise_addr") or node.advertised_host)
    # Use a new raft id, so that messages from the former members, addressed to the old one, are ignored.
    raft_addr, api_addr = join_host_port(host, node.raft_port), join_host_port(host, node.port)
    member = Member(str(options["raft_id"]), node.node_id, raft_addr, api_addr)
    removed = make_only_manager(store, member, index=index, clock=clock, entropy=entropy)
    replace_state(directory, lambda new: write_initial_state(
        new, sealer=sealer, member=member, machine=store, index=index, term=term + 1, entropy=entropy
    ), keep_backup=not removed)  # fmt: skip
    result = {"node_id": member.node_id, "raft_id": member.raft_id, "advertise_addr": address}
    return {**result, "removed": removed, "stranded": stranded_volumes(store.view, paths, member.node_id)}


def make_only_manager(store: Store, member: Member, *, index: int, clock: Clock, entropy: Entropy) -> list[str]:
    """Make `member` the only manager of a state that may be older than the nodes' disks.

    Applies the three entries up to `index`, and returns the hostnames of the removed managers.
    """
    snapshot = store.view
    status = ManagerStatus(raft_id=member.raft_id, addr=member.api_addr, reachability=Reachability.REACHABLE)
    plan = keep_only_manager(snapshot, member.node_id, status, now=clock.now())
    write_entry(store, plan.changes, index=index - 2, entropy=entropy)
    write_entry(store, expect_inventories(store.view).changes, index=index - 1, entropy=entropy)
    write_entry(store, end_after_cluster_restore(store.view, now=clock.now()).changes, index=index, entropy=entropy)

    removed = [node for node in snapshot.nodes() if store.view.node(node.id) is None]
    return sorted(node.description.hostname or node.id for node in removed)


def replace_state(directory: Path, write: Any, *, keep_backup: bool = False) -> None:
    """Call `write` with a staging directory, then swap that in for `directory`, which is kept as a backup.

    With `keep_backup`, an existing `REPLACED_DIRECTORY` is not overwritten.
    """
    staging, replaced = directory.with_name(STAGING_DIRECTORY), directory.with_name(REPLACED_DIRECTORY)
    shutil.rmtree(staging, ignore_errors=True)
    try:
        write(staging)
    except BaseException:
        shutil.rmtree(staging, ignore_errors=True)
        raise
    if path_exists(directory):
        latest = directory.with_name(LATEST_REPLACED_DIRECTORY)
        if path_exists(latest):
            shutil.rmtree(latest)  # `undo_interrupted_replace` would mistake it for the current state
        if not keep_backup:
            shutil.rmtree(replaced, ignore_errors=True)
        directory.rename(latest if path_exists(replaced) else replaced)
    staging.rename(directory)
    sync_directory(directory.parent)


def undo_interrupted_replace(directory: Path) -> None:
    """Restore the old state after a crash between the two renames of `replace_state`."""
    latest = directory.with_name(LATEST_REPLACED_DIRECTORY)
    replaced = latest if path_exists(latest) else directory.with_name(REPLACED_DIRECTORY)
    # Without a staging directory, the backup is from an earlier replacement and the current state has been lost.
    if not path_exists(directory) and path_exists(replaced) and path_exists(directory.with_name(STAGING_DIRECTORY)):
        replaced.rename(directory)


def _this_manager(paths: NodePaths) -> NodeRecord:
    node = read_node_record(paths.node_file)
    if node is None or not node.is_manager:
        raise FailedPrecondition(
            "this node is not a manager",
            remedy="Run it on a remaining manager. If there is none, restore a backup: `pyswarm restore FILE`.",
        )
    return node


def main() -> None:
    """Entry point: reads JSON options from standard input and writes a JSON result to standard output."""
    from pyswarm.common.daemon import one_shot  # the manager imports this module too, and needs no argparse

    def work(paths: NodePaths, options: dict[str, Any]) -> dict[str, Any]:
        lock_state(paths)
        return recover(paths, options, SYSTEM_CLOCK, SYSTEM_ENTROPY)

    one_shot.run(work, description="create a single-manager cluster from this manager's state")


if __name__ == "__main__":
    main()
