"""The remedies of a refused `join` or `leave` fit the node's role."""

from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.node.node_record import ManagerAddress, NodeRecord
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.requests import read


async def remedy(root: Path, request: dict[str, Any], **fields: Any) -> str:
    async def fail(*arguments: Any) -> Any:
        raise AssertionError(f"the request was not refused: {arguments}")

    paths = NodePaths(root)
    node_file.write(paths.node_file, NodeRecord(node_id="n1", cluster_id="c1", **fields))
    with pytest.raises(FailedPrecondition) as refused:
        await getattr(Membership(paths, fail), request["op"])(read(request), fail)
    return refused.value.remedy


@pytest.mark.parametrize(("managers", "is_only"), [((), True), (("n1",), True), (("n1", "n2"), False)])
async def test_the_only_manager_is_told_that_force_deletes_the_cluster(tmp_path: Path, managers, is_only: bool):
    addresses = tuple(ManagerAddress(id, "10.0.0.1:2377") for id in managers)
    text = await remedy(tmp_path, {"op": "leave"}, role="manager", managers=addresses)
    assert ("--force deletes the cluster" in text, "quorum" in text) == (is_only, not is_only)


@pytest.mark.parametrize(
    ("role", "engine_address", "can_promote"),
    [("worker", "", True), ("manager", "", False), ("worker", "unix:///docker.sock", False)],
)
async def test_a_worker_that_joins_again_is_told_of_promotion(tmp_path: Path, role, engine_address, can_promote: bool):
    text = await remedy(tmp_path, {"op": "join"}, role=role, engine_address=engine_address)
    assert ("`pyswarm node promote n1`" in text) == can_promote
    assert "pyswarm leave" in text
