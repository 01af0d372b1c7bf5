"""`node.json` stays compatible with what earlier releases wrote."""

import json

import pytest

from pyswarm.common.node.node_record import ManagerAddress, NodeRecord, from_json, to_json

MANAGER = NodeRecord(
    node_id="n1",
    cluster_id="c1",
    role="manager",
    advertise_addr="10.0.0.1",
    raft_id="r1",
    managers=(ManagerAddress("n1", "10.0.0.1:2377"), ManagerAddress("n2", "10.0.0.2:2377")),
)

BY_RELEASE_7DE8CBA = """{
 "node_id": "n1", "cluster_id": "c1", "role": "manager",
 "advertise_addr": "10.0.0.1", "listen_addr": "0.0.0.0", "raft_id": "r1",
 "managers": [{"node_id": "n1", "addr": "10.0.0.1:2377"}, {"node_id": "n2", "addr": "10.0.0.2:2377"}]
}"""


def test_the_record_is_compatible_with_the_first_release_both_ways():
    stored = json.loads(BY_RELEASE_7DE8CBA)
    assert from_json(stored) == MANAGER
    assert to_json(MANAGER) == {**stored, "promotions": 0}
    joining = {**stored, "promotions": 2, "bootstrap": {"mode": "join", "remote": "10.0.0.2:2377"}}
    assert to_json(from_json(joining)) == joining


@pytest.mark.parametrize(
    "stored",
    [
        [],
        {},
        {"role": "manager"},
        {"node_id": "n1", "role": "boss"},
        {"node_id": 1, "role": "worker"},
        {"node_id": "n1", "role": "worker", "managers": 3},
        {"node_id": "n1", "role": "worker", "managers": ["m1:2377"]},
        {"node_id": "n1", "role": "worker", "bootstrap": "init"},
    ],
)
def test_a_damaged_record_is_refused(stored: object):
    with pytest.raises(ValueError):
        from_json(stored)


def test_the_data_path_address_is_written_only_if_set() -> None:
    without_address = NodeRecord(node_id="n", cluster_id="c", role="worker")
    with_address = NodeRecord(node_id="n", cluster_id="c", role="worker", data_path_addr="192.168.7.2")

    assert "data_path_addr" not in to_json(without_address)
    assert [from_json(to_json(record)) for record in (without_address, with_address)] == [without_address, with_address]
