"""Volume jobs reach the nodes that can run them, and follow the records that they are derived from."""

from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest
from lib.scale.sessions import Leader, LoopClock, leader_of, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_location, a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.manager.core.dispatcher.serving import node_jobs
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.proto.model.objects import Node, Secret
from pyswarm.proto.model.spec import SecretSpec
from pyswarm.proto.model.volumes import (
    BackupTarget,
    CopyState,
    ManagedVolume,
    OperationKind,
    OperationPhase,
    OperationVolume,
    VolumeCopy,
    VolumeOperation,
)
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob
from pyswarm.worker.agent.dispatcher.assignments import KINDS, read_assignments

VOLUME = ManagedVolume("v1", name="data", node_id="n1")
OPERATION = VolumeOperation("op", volumes=(OperationVolume("v1", "data"),), source_node_id="n1")
MOVE = replace(OPERATION, kind=OperationKind.MOVE, phase=OperationPhase.COPYING, destination_node_id="n2")
BACKUP = replace(OPERATION, kind=OperationKind.BACKUP, phase=OperationPhase.RUNNING, target="offsite")
TARGET = BackupTarget("offsite", url="s3:store.test/bucket", credentials_secret="s3", key="ab" * 32)


class Agent:
    def __init__(self) -> None:
        self.task_ids: set[str] = set()
        self.items: dict[str, dict[str, Any]] = {"volume_job": {}, "volume": {}}
        self.digests: dict[str, int] = {}

    def hear(self, message: pb.AssignmentsMessage) -> None:
        update = read_assignments(message)
        self.digests.update(message.digests)
        self.task_ids.update(accepted.task.id for accepted in update.tasks)
        for kind, items in self.items.items():
            items.update(update.needs[kind])
        for kind, id in update.withdrawn:
            del self.items[kind][id]

    @property
    def jobs(self) -> list[VolumeJob]:
        return list(self.items["volume_job"].values())


def a_native_node(id: str) -> Node:
    node = a_node(id)
    return replace(node, description=replace(node.description, features=(VOLUME_JOBS,)))


def a_leader() -> AbstractAsyncContextManager[Leader]:
    return leader_of([a_cluster(), a_native_node("n1"), a_native_node("n2"), a_node("old")])


def credentials(key: str) -> Secret:
    data = f"AWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY=secret\n".encode()
    return Secret(id="s1", spec=SecretSpec("s3", {}, data))


async def connected(leader: Leader, node_id: str, held: dict[str, int] | None = None) -> Agent:
    if leader.edge is None:
        await leader.lead()
    agent = Agent()
    await leader.open(node_id, agent.hear, kinds=KINDS, held=pb.HeldAssignments(digests=held or {}))
    await time_passes()
    return agent


@on_a_virtual_clock
async def test_jobs_follow_a_move_and_the_moved_volume_is_protected_from_prune():
    async with a_leader() as leader:
        source, destination = await connected(leader, "n1"), await connected(leader, "n2")
        await leader.write(VOLUME, MOVE)
        await time_passes()
        assert [job.action for job in (*source.jobs, *destination.jobs)] == [VolumeJob.SERVE, VolumeJob.RECEIVE]

        await leader.write(replace(MOVE, phase=OperationPhase.SUCCEEDED))
        await time_passes()
        assert source.jobs == destination.jobs == []

        copies = (VolumeCopy("c1", "n1", state=CopyState.RETIRING),)
        await leader.write(
            replace(VOLUME, node_id="n2", relocated_at=1.0, copies=copies), a_location("data", "n2", service="", slot=0)
        )
        await time_passes()
        assert [job.action for job in source.jobs] == [VolumeJob.RETIRE]
        assert (source.items["volume"], destination.items["volume"]) == ({}, {"data": ""})


@on_a_virtual_clock
async def test_a_job_follows_its_target_and_credentials_and_reaches_no_other_node():
    async with a_leader() as leader:
        agent, other = await connected(leader, "n1"), await connected(leader, "n2")
        await leader.write(credentials("first"), TARGET, VOLUME, BACKUP)
        await time_passes()
        await leader.write(credentials("second"))
        await time_passes()
        assert [job.credentials["AWS_ACCESS_KEY_ID"] for job in agent.jobs] == ["second"]
        assert other.jobs == []

        await leader.write(replace(TARGET, is_paused=True))
        await time_passes()
        assert agent.jobs == []


@on_a_virtual_clock
async def test_a_resumed_session_is_not_sent_its_job_again():
    async with a_leader() as leader:
        await leader.write(credentials("first"), TARGET, VOLUME, BACKUP)
        agent = await connected(leader, "n1")
        await leader.lead()
        assert agent.jobs
        assert (await connected(leader, "n1", agent.digests)).jobs == []


@on_a_virtual_clock
async def test_a_node_without_the_feature_gets_no_job():
    async with a_leader() as leader:
        await leader.write(VOLUME, replace(MOVE, destination_node_id="old"))
        assert (await connected(leader, "old")).jobs == []


@on_a_virtual_clock
async def test_a_node_whose_jobs_cannot_be_planned_keeps_them_and_gets_its_tasks(monkeypatch: pytest.MonkeyPatch):
    def fail(*_: object) -> None:
        raise KeyError("a bug")

    async with a_leader() as leader:
        monkeypatch.setattr(node_jobs, "RETRY_FAILED_SECONDS", 1)  # this agent sends no heartbeats
        leader.failure_log = FailureLog(LoopClock())
        await leader.write(VOLUME, MOVE)
        source = await connected(leader, "n1")
        web = a_service("web")
        with monkeypatch.context() as patch:
            patch.setattr("pyswarm.manager.features.volumes.jobs.jobs_on", fail)
            await leader.write(web, a_revision(web), a_task("t", service=web, node="n1"))
            await leader.write(replace(MOVE, phase=OperationPhase.SUCCEEDED))
            await time_passes()
            assert ([job.action for job in source.jobs], source.task_ids) == ([VolumeJob.SERVE], {"t"})
            (failure,) = leader.failure_log.current(leader.store.view)
            assert (failure.feature, failure.work.id) == ("volumes", "n1")
        await time_passes(1)
        assert (source.jobs, leader.failure_log.current(leader.store.view)) == ([], [])
