"""Startup checks that decide whether a manager may participate in Raft."""

import json
from pathlib import Path

import pytest

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.manager.config import load_config
from pyswarm.manager.daemon import ManagerDaemon
from pyswarm.manager.member.recover import REPLACED_DIRECTORY, STAGING_DIRECTORY
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.paths import NodePaths


def a_manager(root: Path) -> ManagerDaemon:
    paths = NodePaths(root)
    paths.manager.mkdir(parents=True)
    node = {"role": "manager", "node_id": "n1", "cluster_id": "c1", "raft_id": "r1", "advertise_addr": "10.0.0.1"}
    paths.node_file.write_text(json.dumps(node))
    return ManagerDaemon(load_config(paths, DEFAULT_SETTINGS))


async def test_a_member_without_its_journal_refuses_to_start_under_its_old_id(tmp_path: Path):
    """It would vote as if it had acknowledged nothing, and what it acknowledged could be lost."""
    manager = a_manager(tmp_path)
    (NodePaths(tmp_path).manager / REPLACED_DIRECTORY / "journal").mkdir(parents=True)  # by a recovery long ago
    with pytest.raises(FailedPrecondition, match="journal is gone") as refusal:
        await manager.run()
    assert "pyswarm node demote" in refusal.value.remedy


async def test_state_moved_by_an_interrupted_recovery_is_restored(tmp_path: Path):
    manager = a_manager(tmp_path)
    backup = NodePaths(tmp_path).manager / REPLACED_DIRECTORY
    (backup / "journal").mkdir(parents=True)
    backup.with_name(STAGING_DIRECTORY).mkdir()
    (backup / "journal/000000000001.wal").touch()
    with pytest.raises(Unavailable, match="no manager to join is known"):
        await manager.run()
    assert not backup.exists()
