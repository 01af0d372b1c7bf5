"""The fake pool of the managers' simulation accepts, refuses and reports the same as real pools."""

import json
from typing import Any

import pytest
from lib.fakes.pool import FakePool
from lib.volumes.pool import job_volume, pool_job
from lib.volumes.replication import ReplicationNode, replication_nodes

from pyswarm.proto.v1.volume_jobs_pb2 import PoolReport
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job

pytestmark = [pytest.mark.kernel, pytest.mark.long]

A, B = 0, 1
OK, REFUSED = True, False
STEPS: list[tuple[int, Any, dict[str, Any], bool]] = [
    (A, Job.CREATE, {"is_conversion": True}, REFUSED),
    (A, Job.CREATE, {}, OK),
    (A, Job.SNAPSHOT, {"copy_id": "s1"}, REFUSED),
    (A, Job.ACTIVATE, {"copy_id": "missing"}, REFUSED),
    (A, Job.ACTIVATE, {}, OK),
    (A, Job.CREATE, {}, OK),
    (A, Job.DISCARD, {}, REFUSED),
    # Restore a snapshot.
    (A, Job.SNAPSHOT, {"copy_id": "s1"}, OK),
    (A, Job.FETCH, {"copy_id": "c2", "source_copy_id": "missing"}, REFUSED),
    (A, Job.FETCH, {"copy_id": "c2", "source_copy_id": "s1"}, OK),
    (A, Job.ACTIVATE, {"copy_id": "c2"}, REFUSED),
    (A, Job.ACTIVATE, {"copy_id": "c2", "epoch": 2}, OK),
    (A, Job.SEAL, {}, REFUSED),
    (A, Job.SNAPSHOT, {"copy_id": "s2"}, REFUSED),
    (A, Job.CONFIGURE, {}, REFUSED),
    (A, Job.CONFIGURE, {"epoch": 2}, OK),
    (A, Job.RETIRE, {}, OK),
    (A, Job.DISCARD, {}, OK),
    # Cancel a move, then complete one.
    (B, Job.PROMOTE, {"epoch": 2}, REFUSED),
    (B, Job.PRECOPY, {"epoch": 2, "snapshot_ids": ["s1"]}, OK),
    (A, Job.SEAL, {"copy_id": "c2", "epoch": 2}, OK),
    (A, Job.ACTIVATE, {"copy_id": "c2", "epoch": 2}, OK),
    (A, Job.ACTIVATE, {"copy_id": "c2", "epoch": 3}, OK),
    (B, Job.RECEIVE, {"copy_id": "c3", "epoch": 3}, REFUSED),
    (A, Job.SEAL, {"copy_id": "c2", "epoch": 3}, OK),
    (B, Job.RECEIVE, {"copy_id": "c3", "epoch": 3}, OK),
    (B, Job.ACTIVATE, {"copy_id": "c3", "epoch": 4}, OK),
    (A, Job.RETIRE, {"copy_id": "c2"}, OK),
    (A, Job.ACTIVATE, {"copy_id": "c2", "epoch": 3}, REFUSED),
    # Fail over.
    (A, Job.PRECOPY, {"epoch": 4}, OK),
    (A, Job.PROMOTE, {"copy_id": "c4", "epoch": 3}, REFUSED),
    (A, Job.PROMOTE, {"copy_id": "c4", "epoch": 4}, OK),
    (A, Job.ACTIVATE, {"copy_id": "c4", "epoch": 5}, OK),
    (A, Job.DROP_REPLICA, {}, OK),
    (B, Job.RETIRE, {"copy_id": "c3"}, OK),
    (B, Job.DROP_REPLICA, {}, OK),
    (B, Job.DESTROY, {}, OK),
]


async def test_fake_and_real_pools_agree_after_each_job_and_its_repetition(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    async with replication_nodes(tmp_path_factory.mktemp("r"), 2) as nodes:
        fakes: dict[str, FakePool] = {node.id: FakePool(lambda job: fakes[job.peer_node_id], {}) for node in nodes}
        for number, (index, action, fields, succeeds) in enumerate(step for step in STEPS for _ in range(2)):
            print(index, Job.Action.Name(action), fields)
            node, fake, job = nodes[index], fakes[nodes[index].id], pool_job(action, job_volume(**fields))
            if peer := nodes[1 - index] if action in (Job.PRECOPY, Job.RECEIVE) else None:
                peer.assign(Job.SERVE, *job.volumes, peer=node)
                job.peer_node_id = peer.id
            real_error, fake_error = await node.error_of(action, *job.volumes, peer=peer), fake.run(job, 0).error
            assert (not real_error, not fake_error) == (succeeds, succeeds)
            assert summary(await node.runtime.replication.report()) == summary(fake.report(0))
            for each in nodes:
                compare_and_write(each, fakes[each.id], number)


def summary(report: PoolReport) -> list[object]:
    return [
        (v.name, v.active_copy_id, v.epoch, v.is_sealed, set(v.copy_ids), set(v.snapshot_ids), v.standby_epoch)
        for v in report.volumes
        if v.copy_ids or v.snapshot_ids or v.standby_epoch
    ]


def compare_and_write(node: ReplicationNode, fake: FakePool, write: int) -> None:
    if (volume := fake.volumes.get("data-id")) is None:
        return
    for directory, contents in (("copies", volume.copies), ("snapshots", volume.snapshots)):
        for copy_id, writes in contents.items():
            file = node.path(f"{directory}/{copy_id}/writes")
            assert (json.loads(file.read_text()) if file.exists() else []) == writes
    if volume.active and not volume.is_sealed:
        volume.copies[volume.active].append(write)
        node.path(f"copies/{volume.active}/writes").write_text(json.dumps(volume.copies[volume.active]))
