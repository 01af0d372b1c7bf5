"""Restoring a backup of an autolocked cluster, and recovering a locked manager's state: under the key or not at all."""

import json
from pathlib import Path

import pytest
from lib.managers.backups import CLOCK, a_backup
from lib.util.entropy import SeededEntropy

from pyswarm.common.pki.identity import NodeIdentity, identity_of
from pyswarm.common.pki.unlock_key import format_unlock_key, parse_unlock_key
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.manager.member.recover import recover
from pyswarm.manager.member.restore import restore
from pyswarm.manager.sealing.keys import open_key_file, open_sealer
from pyswarm.proto.errors import Locked
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths


async def test_a_restored_cluster_is_locked_under_the_key_it_had(tmp_path: Path):
    options, unlock_key = await a_backup(tmp_path)
    paths = NodePaths(tmp_path / "second")
    made = restore(paths, options, CLOCK, SeededEntropy(3))
    assert made["unlock_key"] == unlock_key
    for keys in ([], [b"w" * 32]):
        with pytest.raises(Locked):
            open_sealer(paths.manager / "sealing", unlock_keys=keys)
    own = open_key_file(paths.manager / "sealing", unlock_keys=[parse_unlock_key(unlock_key)]).certificates
    assert own is not None
    assert identity_of(own.certificate) == NodeIdentity(made["node_id"], Role.MANAGER, made["cluster_id"])
    assert identity_of(read_certificates(paths.certificates).certificate).role is Role.WORKER


async def test_a_locked_manager_becomes_the_only_one_with_its_key_and_is_untouched_without(tmp_path: Path):
    options, unlock_key = await a_backup(tmp_path)
    paths = NodePaths(tmp_path / "second")
    made = restore(paths, options, CLOCK, SeededEntropy(3))
    node = {"node_id": made["node_id"], "role": "manager", "advertise_addr": "10.0.0.9"}
    paths.node_file.write_text(json.dumps(node))
    before = _content(paths.manager)
    for keys in ([], [format_unlock_key(b"w" * 32)]):
        with pytest.raises(Locked):
            recover(paths, {"raft_id": "r2", "unlock_keys": keys}, CLOCK, SeededEntropy(4))
        assert _content(paths.manager) == before
    assert recover(paths, {"raft_id": "r2", "unlock_keys": [unlock_key]}, CLOCK, SeededEntropy(4))["raft_id"] == "r2"
    with pytest.raises(Locked):
        open_sealer(paths.manager / "sealing", unlock_keys=[])


def _content(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}
