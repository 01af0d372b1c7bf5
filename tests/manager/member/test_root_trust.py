"""Real managers follow the phases of a root rotation. The test sets the phases, since no agents report here."""

import asyncio

import pytest
from lib.managers.user_cluster import Manager, UserCluster, user_cluster
from lib.pki.cluster_ca import ClusterCA
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.common.pki.trust import is_trusted
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.manager.core.dispatcher.trust_reports import is_report_due
from pyswarm.manager.member.certificate import ManagerCertificate
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import PermissionDenied, Reason
from pyswarm.proto.model.objects import RootCA, RootRotation
from pyswarm.proto.model.states import Role, RotationPhase
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, dispatcher_pb2, dispatcher_pb2_grpc

pytestmark = pytest.mark.long


async def enter(cluster: UserCluster, root_ca: RootCA) -> None:
    """Store the root CA, and wait until every manager has reported it."""
    leader = cluster.leader
    stored = leader.store.view.cluster
    assert stored is not None
    cluster.write(Update(replace(stored, root_ca=root_ca)))
    await eventually(
        lambda: not any(is_report_due(leader.store.view, m.node_id, Role.MANAGER) for m in cluster.managers)
    )
    for manager in cluster.managers:
        assert manager.certificates.root.decode() == root_ca.bundle_pem
        assert is_trusted(manager.certificates.certificate, root_ca.certificate_pem.encode())


def rotating(signing: RootCA, phase: RotationPhase, other: RootCA) -> RootCA:
    return replace(signing, rotation=RootRotation(phase=phase, certificate_pem=other.certificate_pem))


async def get_own_node(channel: object) -> None:
    await dispatcher_pb2_grpc.DispatcherStub(channel).GetOwnNode(dispatcher_pb2.GetOwnNodeRequest())


def term_of(manager: Manager) -> int:
    assert manager._engine is not None
    return manager._engine.leadership.term


async def test_managers_rotate_twice_without_an_election_and_never_go_back(monkeypatch: pytest.MonkeyPatch):
    with user_cluster(managers=3) as cluster:
        leader, follower, old, new = cluster.leader, cluster.follower, cluster.root_ca, ClusterCA().root
        term = term_of(leader)
        _, old_certificates = cluster.add_node(old.join_tokens.worker)
        async with open_channel(follower.address, channel_credentials(lambda: old_certificates)) as old_connection:
            await get_own_node(old_connection)
            await enter(cluster, rotating(old, RotationPhase.TRUST, new))
            await enter(cluster, rotating(new, RotationPhase.REISSUE, old))
            await get_own_node(old_connection)
            await enter(cluster, rotating(new, RotationPhase.RETIRE, old))
            with pytest.raises(PermissionDenied) as refusal:
                await get_own_node(old_connection)
            assert refusal.value.reason == Reason.ROOT_RETIRED
        await enter(cluster, new)
        # Nothing may remember the roots of the first rotation.
        old, new = new, ClusterCA().root
        await enter(cluster, rotating(old, RotationPhase.TRUST, new))
        await enter(cluster, rotating(new, RotationPhase.REISSUE, old))
        await enter(cluster, rotating(new, RotationPhase.RETIRE, old))
        await enter(cluster, new)
        _, new_certificates = cluster.add_node(new.join_tokens.worker)
        async with open_channel(follower.address, channel_credentials(lambda: new_certificates)) as channel:
            await get_own_node(channel)
        assert term_of(leader) == term

        # At its start, a manager replays every phase.
        installed = []
        monkeypatch.setattr(ManagerCertificate, "install_bundle", lambda _, bundle: installed.append(bundle))
        held = follower.certificates
        cluster.stop(follower)
        restarted = cluster.do(cluster._start(follower.paths))
        await eventually(lambda: restarted.store.view.version >= leader.store.view.version)
        await asyncio.to_thread(cluster.call, restarted.root_channel, _get_cluster)
        assert (installed, restarted.certificates) == ([], held)


async def _get_cluster(channel: object) -> None:
    await control_pb2_grpc.ControlStub(channel).GetCluster(control_pb2.GetClusterRequest())
