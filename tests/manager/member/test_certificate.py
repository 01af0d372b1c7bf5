"""The manager certificate: who gets it, when it is renewed, and what happens to one that was stored in plaintext."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.pki.ca_manager import CAManager
from lib.pki.cluster_ca import DAY
from lib.pki.grpc_servers import connect
from lib.specs.builders import FakeClock, a_node
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.pki.identity import NodeIdentity, identity_of
from pyswarm.common.pki.renewal import RENEWAL_FRACTION_MAX
from pyswarm.manager.core.ca.renewal import certified_role
from pyswarm.manager.member.certificate import ManagerCertificate, adopt_node_certificate, request_certificates
from pyswarm.manager.sealing.keys import Kek, create_key_file, open_key_file
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, ResourceExhausted, Unavailable
from pyswarm.proto.model.objects import ManagerStatus, Node
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc

KEK = b"k" * 32
MEMBER = ManagerStatus(raft_id="r2", addr="10.0.0.2:2377")


class JoiningManager:
    """A node `m2`, and what its manager would have on its disk."""

    def __init__(self, directory: Path, manager: CAManager) -> None:
        self.manager = manager
        self.node_certificates = manager.ca.issue(directory / "certificates", "m2", Role.WORKER)
        self.sealing = directory / "sealing"

    async def ask_with_the_nodes(
        self, request: ca_pb2.RenewNodeCertificateRequest
    ) -> ca_pb2.RenewNodeCertificateResponse:
        async with connect(self.manager.api, self.node_certificates) as channel:
            return await ca_pb2_grpc.CAStub(channel).RenewNodeCertificate(request)

    async def becomes(self, **changes: object) -> None:
        stored = self.manager.store.view.node("m2")
        assert stored is not None
        changed = replace(stored, **changes)
        await self.manager.writer.update(lambda snapshot: Plan((Update(changed),)))


@pytest.fixture
async def newcomer(tmp_path: Path) -> AsyncIterator[JoiningManager]:
    async with CAManager(tmp_path).serving() as manager:
        await manager.writer.write([Create(a_node("m2"))])
        yield JoiningManager(tmp_path / "m2", manager)


async def test_a_manager_certificate_follows_the_stored_role_not_the_desired_role(newcomer: JoiningManager):
    """Promotion: the role comes first, by the role manager, then the certificate (swarm-pitfalls.md, 50)."""
    node = newcomer.manager.store.view.node("m2")
    assert node is not None
    await newcomer.becomes(spec=replace(node.spec, role=Role.MANAGER))
    with pytest.raises(PermissionDenied, match="not a manager"):
        await request_certificates(newcomer.ask_with_the_nodes)
    await newcomer.becomes(role=Role.MANAGER)
    _, certificate, _ = await request_certificates(newcomer.ask_with_the_nodes)
    assert identity_of(certificate) == NodeIdentity("m2", Role.MANAGER, "ours")


def _node(role: Role, status: ManagerStatus | None = None) -> Node:
    return replace(a_node("m2"), role=role, manager_status=status)


@pytest.mark.parametrize(
    ("node", "wanted", "shown", "gets"),
    [
        pytest.param(_node(Role.WORKER), Role.WORKER, Role.WORKER, Role.WORKER, id="an agent"),
        pytest.param(_node(Role.MANAGER, MEMBER), Role.WORKER, Role.WORKER, Role.WORKER, id="a manager's agent"),
        pytest.param(_node(Role.MANAGER), Role.MANAGER, Role.WORKER, Role.MANAGER, id="on its way into the group"),
        pytest.param(_node(Role.MANAGER, MEMBER), Role.MANAGER, Role.MANAGER, Role.MANAGER, id="a manager"),
        pytest.param(_node(Role.MANAGER, MEMBER), Role.MANAGER, Role.WORKER, None, id="what a locked manager shows"),
        pytest.param(_node(Role.WORKER), Role.MANAGER, Role.WORKER, None, id="a worker that wants more"),
        pytest.param(_node(Role.WORKER), Role.MANAGER, Role.MANAGER, None, id="a manager that was demoted"),
        pytest.param(_node(Role.WORKER), Role.UNSET, Role.MANAGER, Role.WORKER, id="an earlier version, demoted"),
        pytest.param(_node(Role.MANAGER, MEMBER), Role.UNSET, Role.MANAGER, Role.MANAGER, id="an earlier version"),
        pytest.param(_node(Role.MANAGER, MEMBER), Role.UNSET, Role.WORKER, None, id="no role named, a worker's shown"),
    ],
)
def test_a_certificate_never_exceeds_the_nodes_role_or_the_presented_certificate(
    node: Node, wanted: Role, shown: Role, gets: Role | None
):
    if gets is None:
        with pytest.raises(PermissionDenied) as refused:
            certified_role(node, wanted, presented=shown)
        assert refused.value.remedy
    else:
        assert certified_role(node, wanted, presented=shown) is gets


class RenewalHarness:
    """A manager's certificate while it runs; `renewals` counts what the CA was asked."""

    def __init__(self, newcomer: JoiningManager, *, first_kek: Kek) -> None:
        self._newcomer = newcomer
        directory = newcomer.manager.ca.issue(newcomer.sealing.parent / "own", "m2", Role.MANAGER)
        self.keys = create_key_file(newcomer.sealing, kek=first_kek)
        adopt_node_certificate(self.keys, directory)
        self.clock = FakeClock(newcomer.manager.ca.now)
        self.renewals: asyncio.Queue[int] = asyncio.Queue(10)
        self.certificate = ManagerCertificate(self.keys, request=self._ask, clock=self.clock, entropy=SeededEntropy(1))

    async def _ask(self, request: ca_pb2.RenewNodeCertificateRequest) -> ca_pb2.RenewNodeCertificateResponse:
        await self.renewals.put(1)
        return await self._newcomer.ask_with_the_nodes(request)


@pytest.mark.timeout(30)
async def test_it_is_renewed_when_due_and_on_request(newcomer: JoiningManager):
    await newcomer.becomes(role=Role.MANAGER)
    manager = RenewalHarness(newcomer, first_kek=Kek(KEK))
    seen = {manager.certificate.certificates()}
    manager.clock.advance(RENEWAL_FRACTION_MAX * DAY + 3600)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(manager.certificate.run())
        await manager.renewals.get()
        manager.clock.advance(-RENEWAL_FRACTION_MAX * DAY - 3600)
        manager.certificate.renew_soon()
        await manager.renewals.get()
        running.cancel()
    seen.add(manager.certificate.certificates())
    assert len(seen) == 2
    assert open_key_file(newcomer.sealing, unlock_keys=[KEK]).certificates == manager.certificate.certificates()


async def test_a_renewal_that_fails_leaves_the_present_one(newcomer: JoiningManager):
    await newcomer.becomes(role=Role.MANAGER)
    manager = RenewalHarness(newcomer, first_kek=Kek(KEK))
    before = manager.certificate.certificates()
    in_the_way = newcomer.sealing / "dek.msgpack.new"
    in_the_way.mkdir()
    with pytest.raises(ResourceExhausted, match="failed to write this manager's new certificate"):
        await manager.certificate.renew()
    in_the_way.rmdir()
    newcomer.manager.consensus.lose_quorum()
    with pytest.raises(Unavailable):
        await manager.certificate.renew()
    assert manager.certificate.certificates() == before
    assert open_key_file(newcomer.sealing, unlock_keys=[KEK]).certificates == before


def test_a_manager_of_an_earlier_version_takes_the_nodes_certificate_and_has_it_renewed_if_it_is_locked(
    newcomer: JoiningManager, tmp_path: Path
):
    shared = newcomer.manager.ca.issue(tmp_path / "shared", "m2", Role.MANAGER)
    for name, kek, needs_renewal in (("open", Kek(), False), ("locked", Kek(KEK), True)):
        keys = create_key_file(tmp_path / name, kek=kek)
        adopt_node_certificate(keys, shared)
        assert keys.certificates is not None
        assert keys.certificates.certificate == (shared / "node.crt").read_bytes()
        assert keys.needs_renewal is needs_renewal


def test_a_manager_without_a_certificate_fails_with_a_remedy(newcomer: JoiningManager):
    with pytest.raises(FailedPrecondition, match="has no certificate") as refused:
        adopt_node_certificate(open_key_file(newcomer.sealing), newcomer.node_certificates)
    assert "demote" in refused.value.remedy
