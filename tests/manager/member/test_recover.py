"""Recovering a cluster from a backup or one manager's disk, and its effect on clients of the old cluster."""

import json
from pathlib import Path

import pytest
from lib.managers.backups import CLOCK, a_backup
from lib.util.entropy import SeededEntropy

from pyswarm.common.pki.unlock_key import parse_unlock_key
from pyswarm.manager.member.recover import recover, replace_state, undo_interrupted_replace
from pyswarm.manager.member.restore import restore
from pyswarm.manager.raft.disk.recovery import replay_state
from pyswarm.manager.sealing.keys import open_sealer
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import VersionTooOld
from pyswarm.proto.paths import NodePaths


def stored(paths: NodePaths, unlock_key: str, directory: str = "raft") -> Store:
    store = Store()
    sealer = open_sealer(paths.manager / "sealing", unlock_keys=[parse_unlock_key(unlock_key)])
    replay_state(paths.manager / directory, sealer=sealer, machine=store)
    return store


def force_new_cluster(paths: NodePaths, node_id: str, unlock_key: str, *, address: str = "10.0.0.9") -> None:
    paths.node_file.write_text(json.dumps({"node_id": node_id, "role": "manager", "advertise_addr": address}))
    recover(paths, {"raft_id": "r2", "unlock_keys": [unlock_key]}, CLOCK, SeededEntropy(4))


async def test_a_client_with_a_version_of_the_old_cluster_must_start_over(tmp_path: Path):
    """The new cluster never reuses versions that the old one issued after the backup."""
    options, unlock_key = await a_backup(tmp_path)
    paths = NodePaths(tmp_path / "second")
    made = restore(paths, options, CLOCK, SeededEntropy(3))
    restored = stored(paths, unlock_key)
    with pytest.raises(VersionTooOld):
        restored.watch_after(1_000_000)

    force_new_cluster(paths, made["node_id"], unlock_key)
    with pytest.raises(VersionTooOld):
        stored(paths, unlock_key).watch_after(restored.view.version + 1_000_000)


async def test_an_ipv6_address_is_bracketed_after_a_restore_and_a_forced_new_cluster(tmp_path: Path):
    options, unlock_key = await a_backup(tmp_path)
    paths = NodePaths(tmp_path / "second")
    node_id = restore(paths, {**options, "advertise_addr": "fd00::1"}, CLOCK, SeededEntropy(3))["node_id"]
    assert stored(paths, unlock_key).view.node(node_id).manager_status.addr == "[fd00::1]:2377"

    force_new_cluster(paths, node_id, unlock_key, address="fd00::2")
    assert stored(paths, unlock_key).view.node(node_id).manager_status.addr == "[fd00::2]:2377"


async def test_pools_and_data_path_port_outlast_a_restore_and_a_forced_new_cluster(tmp_path: Path):
    born_with = {"default_addr_pools": ["172.30.0.0/16"], "subnet_size": 24, "data_path_port": 7789}
    options, unlock_key = await a_backup(tmp_path, **born_with)
    paths = NodePaths(tmp_path / "second")

    def settled() -> tuple[object, ...]:
        cluster = stored(paths, unlock_key).view.cluster
        assert cluster is not None
        return cluster.spec.default_address_pools, cluster.spec.subnet_size, cluster.spec.data_path_port, cluster.format

    made = restore(paths, options, CLOCK, SeededEntropy(3))
    assert settled() == (("172.30.0.0/16",), 24, 7789, FORMAT)
    force_new_cluster(paths, made["node_id"], unlock_key)
    assert settled() == (("172.30.0.0/16",), 24, 7789, FORMAT)


async def test_a_repeated_recovery_keeps_the_state_that_the_first_one_saved(tmp_path: Path):
    options, unlock_key = await a_backup(tmp_path)
    paths = NodePaths(tmp_path / "second")
    node_id = restore(paths, options, CLOCK, SeededEntropy(3))["node_id"]
    versions = []
    for _ in range(3):
        versions.append(stored(paths, unlock_key).view.version)
        force_new_cluster(paths, node_id, unlock_key)
    assert stored(paths, unlock_key, "raft.replaced").view.version == versions[0]
    assert stored(paths, unlock_key, "raft.replaced.latest").view.version == versions[2]


@pytest.mark.parametrize(("keep_backup", "backups"), [(True, ["raft.replaced"]), (False, [])])
def test_an_interrupted_replacement_restores_the_current_state_and_no_older_one(
    tmp_path: Path, keep_backup: bool, backups: list[str]
):
    directory = tmp_path / "raft"
    for state in ("raft/current", "raft.replaced/first", "raft.replaced.latest/second"):
        (tmp_path / state).mkdir(parents=True)
    replace_state(directory, Path.mkdir, keep_backup=keep_backup)
    directory.rename(tmp_path / "raft.new")  # as before the last rename
    undo_interrupted_replace(directory)
    assert [path.name for path in directory.iterdir()] == ["current"]
    assert [path.name for path in tmp_path.glob("raft.replaced*")] == backups
