"""Raft settings derived from the node's configuration."""

import json
from pathlib import Path

from pyswarm.manager.config import load_config
from pyswarm.manager.raft.records.settings import RaftSettings
from pyswarm.proto.codec.node_settings.read import settings_of
from pyswarm.proto.paths import NodePaths


def test_managers_that_are_told_to_be_patient_bear_a_leader_without_a_majority_for_longer(tmp_path: Path):
    paths = NodePaths(tmp_path)
    paths.state.mkdir(parents=True)
    node = {"role": "manager", "node_id": "n1", "cluster_id": "c1", "raft_id": "r1", "advertise_addr": "10.0.0.1"}
    paths.node_file.write_text(json.dumps(node))

    def told(given: dict[str, object]) -> RaftSettings:
        return load_config(paths, settings_of(given)).raft_settings

    usual, patient = told({}), told({"raft.heartbeat-seconds": 0.5, "raft.election-seconds": [3.0, 6.0]})
    assert (usual.election_seconds, usual.quorum_lost_seconds) == ((0.4, 0.8), 1.5)
    assert patient.election_seconds == (3.0, 6.0)
    assert patient.quorum_lost_seconds > 6.0
