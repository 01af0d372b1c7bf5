"""The RootRotations service and the leader's loop, on a real store and against a real cfssl."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import make_ca
from lib.pki.rotation import an_upgraded_cluster, an_upgraded_node, having_reported
from lib.raft.single_node import SingleNodeConsensus
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.cli.view.cluster.root_rotation import progress_lines
from pyswarm.common.clients.root_rotation import rotate_request
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.identity.root_rotation import WAITS_MAX, RootRotationsServicer
from pyswarm.manager.core.ca.signer import ExternalCAUnavailable, Signer
from pyswarm.manager.core.leader import root_rotation
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import InvalidArgument, OutOfSequence, SwarmError
from pyswarm.proto.model.objects import Cluster
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import NodeState, Role
from pyswarm.proto.v1 import root_rotation_pb2 as pb

CA, OTHER_CA = make_ca(), make_ca()
SHORT_EXPIRY = ClusterSpec(node_cert_expiry_seconds=7200.0)


class Leader:
    def __init__(self) -> None:
        self.store = Store()
        consensus = SingleNodeConsensus(self.store)
        parts = {"clock": SYSTEM_CLOCK, "entropy": SYSTEM_ENTROPY}
        self.writer = Writer(consensus, self.store, **parts)
        self.api = RootRotationsServicer(
            consensus=consensus, store=self.store, writer=self.writer, signer=Signer(), **parts
        )

    @property
    def cluster(self) -> Cluster:
        return require_cluster(self.store.view)

    @asynccontextmanager
    async def term(self) -> AsyncIterator[None]:
        async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
            loop = group.create_task(root_rotation.drive_root_rotation(self.store, self.writer, SYSTEM_ENTROPY))
            yield
            loop.cancel()

    async def complete_phase(self) -> None:
        snapshot, commits = self.store.view_and_watch(["cluster"])
        with commits:
            await self.writer.write([Update(having_reported(node, self.cluster.root_ca)) for node in snapshot.nodes()])
            await anext(commits)


@pytest.fixture
async def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    monkeypatch.setattr(root_rotation, "POLL_SECONDS", 0.0)
    leader = Leader()
    objects = an_upgraded_cluster(0), an_upgraded_node("m1", Role.MANAGER, version=0), an_upgraded_node("w1", version=0)
    await leader.writer.write([Create(each) for each in objects])
    return leader


async def test_each_phase_can_be_completed_by_another_leader(leader: Leader) -> None:
    old_pem = leader.cluster.root_ca.certificate_pem
    started = await leader.api.RotateRootCA(rotate_request(spec=SHORT_EXPIRY), None)
    assert started.bundle_pem == old_pem + started.certificate_pem
    assert leader.cluster.spec == SHORT_EXPIRY
    for phase in (2, 3, 0):
        async with leader.term():
            await leader.complete_phase()
        status = await leader.api.GetRootRotation(pb.GetRootRotationRequest(), None)
        assert (status.phase, status.certificate_pem) == (phase, started.certificate_pem)
        assert b"PRIVATE" not in status.SerializeToString()


async def test_an_idle_loop_does_not_poll_and_notices_a_rotation(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with leader.term():
        with monkeypatch.context() as patch:
            patch.setattr(root_rotation, "is_phase_complete", lambda _: pytest.fail("polled"))
            for _ in range(5):
                await leader.writer.write([Update(replace(leader.cluster, older_certificates_until=1.0))])
        await leader.api.RotateRootCA(rotate_request(), None)
        await leader.complete_phase()


@pytest.mark.parametrize(
    ("fields", "error", "message"),
    [
        ({"certificate_pem": "junk", "key_pem": CA.key_pem}, InvalidArgument, "CA certificate"),
        ({"certificate_pem": CA.certificate_pem, "key_pem": OTHER_CA.key_pem}, InvalidArgument, "does not match"),
        ({"certificate_pem": CA.certificate_pem}, InvalidArgument, "neither a key nor an external CA"),
        ({"key_pem": CA.key_pem}, InvalidArgument, "without the CA certificate"),
        ({"spec": ClusterSpec(node_cert_expiry_seconds=1.0)}, InvalidArgument, "too short"),
        ({"version": 99}, OutOfSequence, "not 99"),
    ],
)
async def test_a_refused_request_changes_nothing(
    leader: Leader, fields: dict[str, object], error: type[SwarmError], message: str
) -> None:
    before = leader.cluster
    with pytest.raises(error, match=message) as refused:
        await leader.api.RotateRootCA(rotate_request(**{"spec": SHORT_EXPIRY, **fields}), None)
    assert "PRIVATE KEY" not in str(refused.value)
    assert leader.cluster == before


@pytest.mark.long
async def test_an_external_ca_must_sign_for_the_new_root_before_anything_changes(
    leader: Leader, tmp_path: Path
) -> None:
    before = leader.cluster
    with Cfssl(tmp_path) as cfssl:
        request = rotate_request(certificate_pem=CA.certificate_pem, external_cas=[cfssl.external_ca])
        with pytest.raises(ExternalCAUnavailable):
            await leader.api.RotateRootCA(request, None)
        request.certificate_pem = cfssl.ca.certificate_pem
        cfssl.stop()
        with pytest.raises(ExternalCAUnavailable):
            await leader.api.RotateRootCA(request, None)
        assert leader.cluster == before
        cfssl.start()
        assert (await leader.api.RotateRootCA(request, None)).certificate_pem == cfssl.ca.certificate_pem


async def test_progress_names_first_the_nodes_that_need_the_operator(leader: Leader) -> None:
    nodes = [an_upgraded_node(f"a{n:03}", version=0) for n in range(WAITS_MAX)]
    await leader.writer.write(
        [Create(each) for each in (*nodes, an_upgraded_node("z", state=NodeState.DOWN, version=0))]
    )
    assert progress_lines(await leader.api.RotateRootCA(rotate_request(), None), nodes_max=2) == [
        "phase 1 of 3 (trust): 0 of 103 nodes done",
        "  z: down",
        "  a000: installing the new root",
        "  and 101 more",
    ]
    status = await leader.api.ForceRootRotation(pb.ForceRootRotationRequest(), None)
    assert (status.nodes, list(status.skipped_nodes), len(status.waits)) == (102, ["z"], WAITS_MAX)
