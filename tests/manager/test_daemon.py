"""Startup checks that decide whether a manager may participate in Raft."""

import json
from pathlib import Path

import pytest

from pyswarm.manager.config import load_config
from pyswarm.manager.daemon import ManagerDaemon
from pyswarm.manager.member.recover import NEW, REPLACED
from pyswarm.proto.codec.node_settings.read import USUAL
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.paths import NodePaths


def a_manager(root: Path) -> ManagerDaemon:
    paths = NodePaths(root)
    paths.manager.mkdir(parents=True)
    node = {"role": "manager", "node_id": "n1", "cluster_id": "c1", "raft_id": "r1", "advertise_addr": "10.0.0.1"}
    paths.node_file.write_text(json.dumps(node))
    return ManagerDaemon(load_config(paths, USUAL))


async def test_a_member_whose_journal_is_gone_takes_no_part_under_its_old_id(tmp_path: Path):
    """It would vote as if it had acknowledged nothing, and what it acknowledged could be lost."""
    manager = a_manager(tmp_path)
    (NodePaths(tmp_path).manager / REPLACED / "journal").mkdir(parents=True)  # by a recovery long ago
    with pytest.raises(FailedPrecondition, match="journal is gone") as refusal:
        await manager.run()
    assert "pyswarm node demote" in refusal.value.remedy


async def test_the_state_that_an_interrupted_recovery_had_put_aside_is_not_gone(tmp_path: Path):
    manager = a_manager(tmp_path)
    aside = NodePaths(tmp_path).manager / REPLACED
    (aside / "journal").mkdir(parents=True)
    aside.with_name(NEW).mkdir()
    (aside / "journal/000000000001.wal").touch()
    with pytest.raises(Unavailable, match="no manager to join is known"):
        await manager.run()
    assert not aside.exists()
