"""Renewal of expired certificates: only for nodes that the cluster knows, and with the certified key."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path

import pytest
from cryptography import x509
from lib.pki.ca_manager import CAManager
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import NodeIdentity, identity_of, issued_at_of
from pyswarm.common.rpc.expired import renew_expired
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.common.rpc.tls import Certificates, read_certificates
from pyswarm.manager.api.identity.ca import BootstrapServicer, LocalCAServicer
from pyswarm.manager.core.ca.issue import sign_locally
from pyswarm.manager.core.ca.profile import node_profile
from pyswarm.manager.core.ca.renewal import certified_role, check_renewable, renewal, valid_since
from pyswarm.manager.core.ca.root import certificate_to_pem
from pyswarm.manager.store.changes import Create, Delete, Expect, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied, Unavailable
from pyswarm.proto.model.objects import ManagerStatus
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import ca_pb2


class Cluster:
    """A manager with the nodes `w1` and `m2`, whose certificates expired two months ago."""

    def __init__(self, directory: Path, manager: CAManager) -> None:
        self.directory = directory
        self.manager = manager

    def certificates(self, node_id: str, role: Role = Role.WORKER, *, ca: ClusterCA | None = None) -> Certificates:
        ca = ca or self.manager.ca
        directory = ca.issue(self.directory / node_id, node_id, role, issued_at=ca.now - 150 * DAY)
        return read_certificates(directory)._replace(root=self.manager.ca.root.certificate_pem.encode())

    async def renew(self, shown: Certificates) -> NodeIdentity:
        _, csr = make_csr()
        answer = await renew_expired(self.manager.remote, shown, csr)
        return identity_of(answer.certificate_pem.encode())

    async def write(self, *changes: Create | Update | Delete) -> None:
        await self.manager.writer.write(changes)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with CAManager(tmp_path).serving() as manager:
        member = ManagerStatus(raft_id="r2", addr="10.0.0.2:2377")
        m2 = replace(a_node("m2", version=0), role=Role.MANAGER, manager_status=member)
        await manager.writer.write([Create(a_node("w1", version=0)), Create(m2)])
        yield Cluster(tmp_path, manager)


@pytest.mark.parametrize(("node_id", "role"), [("w1", Role.WORKER), ("m2", Role.WORKER), ("m2", Role.MANAGER)])
async def test_a_node_that_was_offline_at_renewal_time_gets_a_new_certificate(
    cluster: Cluster, node_id: str, role: Role
):
    assert await cluster.renew(cluster.certificates(node_id, role)) == NodeIdentity(node_id, role, "ours")


async def test_a_removed_node_cannot_renew_its_certificate(cluster: Cluster):
    node = cluster.manager.store.view.node("w1")
    assert node is not None
    await cluster.write(Delete("node", "w1", node.version))
    with pytest.raises(NotFound, match="not part of this cluster"):
        await cluster.renew(cluster.certificates("w1"))


async def test_a_manager_demoted_meanwhile_gets_no_manager_certificate(cluster: Cluster):
    node = cluster.manager.store.view.node("m2")
    assert node is not None
    await cluster.write(Update(replace(node, role=Role.WORKER, manager_status=None)))
    with pytest.raises(PermissionDenied, match="not a manager"):
        await cluster.renew(cluster.certificates("m2", Role.MANAGER))
    assert (await cluster.renew(cluster.certificates("m2"))).role is Role.WORKER


async def test_a_certificate_without_its_key_is_not_renewed(cluster: Cluster):
    shown = cluster.certificates("w1")
    key, _ = make_csr()
    with pytest.raises(PermissionDenied, match="not signed with the key"):
        await cluster.renew(shown._replace(key=key.encode()))


async def test_a_certificate_from_another_ca_is_not_renewed(cluster: Cluster):
    with pytest.raises(PermissionDenied, match="not issued by this cluster"):
        await cluster.renew(cluster.certificates("w1", ca=ClusterCA("ours")))
    with pytest.raises(PermissionDenied, match="not issued by this cluster"):
        await cluster.renew(cluster.certificates("w1")._replace(certificate=b"nothing"))


async def test_the_root_certificate_is_not_renewed_as_a_node(cluster: Cluster):
    root = cluster.manager.ca.root
    shown = Certificates(*(text.encode() for text in (root.certificate_pem, root.certificate_pem, root.key_pem)))
    with pytest.raises(PermissionDenied, match="not a node certificate"):
        await cluster.renew(shown)


async def test_an_expired_administrator_certificate_is_not_renewed(cluster: Cluster):
    key, csr = make_csr()
    ca = cluster.manager.ca
    profile = node_profile(NodeIdentity("m2", Role.MANAGER, "ours"), expiry_seconds=DAY, is_server=False)
    certificate = sign_locally(ca.root, csr, profile, now=ca.now - 2 * DAY, serial=x509.random_serial_number())
    shown = Certificates(ca.root.certificate_pem.encode(), certificate_to_pem(certificate).encode(), key.encode())
    with pytest.raises(PermissionDenied, match="an administrator's"):
        await cluster.renew(shown)


async def test_a_superseded_certificate_is_not_renewed(cluster: Cluster):
    """The node has renewed its certificate since, and the next one after that: so it holds the next one."""
    view = cluster.manager.store.view
    assert view.cluster is not None
    await cluster.write(Update(replace(view.cluster, format=FORMAT)))
    copied = cluster.certificates("w1")
    now = cluster.manager.ca.now
    for issued_at in (issued_at_of(copied.certificate), now - 90 * DAY):
        caller = Caller("w1", Role.WORKER, "ours", issued_at=issued_at)
        plan = renewal(cluster.manager.store.view, caller, Role.WORKER, now=now)
        await cluster.manager.writer.write(plan.changes)
        if issued_at < now - 90 * DAY:
            assert await cluster.renew(copied), "the answer to the renewal may have been lost"
    with pytest.raises(PermissionDenied, match="newer certificate"):
        await cluster.renew(copied)


async def test_managers_connect_with_expired_but_renewable_certificates(cluster: Cluster):
    shown = x509.load_pem_x509_certificate(cluster.certificates("m2", Role.MANAGER).certificate)
    assert check_renewable(cluster.manager.store.view, shown).node_id == "m2"
    stranger = x509.load_pem_x509_certificate(cluster.certificates("m9", Role.MANAGER).certificate)
    with pytest.raises(NotFound):
        check_renewable(cluster.manager.store.view, stranger)


async def test_a_promoted_nodes_first_manager_certificate_is_valid_from_its_own_issue_time(cluster: Cluster):
    """Certificates keep whole seconds."""
    view = cluster.manager.store.view
    assert view.cluster is not None
    node = replace(a_node("m3", version=0), role=Role.MANAGER)
    await cluster.write(Update(replace(view.cluster, format=FORMAT)), Create(node))
    now = 1_800_000_000.9
    ca = cluster.manager.ca
    plan = renewal(cluster.manager.store.view, Caller("m3", Role.WORKER, "ours"), Role.MANAGER, now=now)
    await cluster.manager.writer.write(plan.changes)
    certificate = ca.issue(cluster.directory / "m3", "m3", Role.MANAGER, issued_at=now) / "node.crt"
    shown = x509.load_pem_x509_certificate(certificate.read_bytes())
    assert check_renewable(cluster.manager.store.view, shown).role is Role.MANAGER


def test_a_workers_certificate_buys_a_managers_only_while_the_node_joins_the_group():
    manager = a_node("m2", role=Role.MANAGER)
    assert certified_role(replace(manager, manager_status=None), Role.MANAGER, presented=Role.WORKER) is Role.MANAGER
    with pytest.raises(PermissionDenied, match="is a manager already"):
        certified_role(manager, Role.MANAGER, presented=Role.WORKER)


def test_a_managers_two_certificates_are_superseded_separately():
    node = replace(a_node("m2", role=Role.MANAGER), manager_certificate_since=10.0, agent_certificate_since=20.0)
    assert (valid_since(node, Role.MANAGER), valid_since(node, Role.WORKER)) == (10.0, 20.0)
    snapshot, caller = (
        Snapshot.of(a_cluster(), node),
        Caller("m2", Role.MANAGER, issued_at=30.0),
    )
    assert renewal(snapshot, caller, Role.WORKER, now=1e6).changes == (Expect("node", "m2", 1),)


def test_a_promotion_supersedes_all_earlier_manager_certificates():
    node = replace(a_node("m2", role=Role.MANAGER), manager_status=None)
    snapshot = Snapshot.of(a_cluster(), node)
    (update,) = renewal(snapshot, Caller("m2", Role.WORKER), Role.MANAGER, now=1e6).changes
    assert (update.object.manager_certificate_since, update.object.agent_certificate_since) == (1e6 - 3600, 0)


def parts_of(cluster: Cluster) -> dict[str, object]:
    return {
        "store": cluster.manager.store,
        "writer": cluster.manager.writer,
        "clock": SYSTEM_CLOCK,
        "entropy": SYSTEM_ENTROPY,
    }


NEWCOMER = Caller(peer="ipv4:10.0.0.9:4711")


def join_request(token: str, runtime: str = "") -> ca_pb2.IssueNodeCertificateRequest:
    fields = {"csr_pem": make_csr()[1], "client_time": SYSTEM_CLOCK.now(), "description": {"runtime": runtime}}
    return ca_pb2.IssueNodeCertificateRequest(token=token, **fields)


@pytest.mark.parametrize(("role", "runtime"), [("manager", ""), ("manager", "docker"), ("worker", "docker")])
async def test_a_node_on_docker_engine_joins_only_as_a_worker(cluster: Cluster, role: str, runtime: str):
    stored = cluster.manager.store.view.cluster
    await cluster.write(Update(replace(stored, format=FORMAT)))
    set_caller(NEWCOMER)
    request = join_request(getattr(stored.root_ca.join_tokens, role), runtime)
    with (
        pytest.raises(FailedPrecondition, match="only be a worker") if runtime and role == "manager" else nullcontext()
    ):
        assert (await BootstrapServicer(**parts_of(cluster)).IssueNodeCertificate(request, None)).node_id


async def test_a_node_whose_root_is_replaced_while_it_joins_is_not_admitted(cluster: Cluster, monkeypatch):
    servicer, certify = BootstrapServicer(**parts_of(cluster)), BootstrapServicer._certify_node

    async def certify_then_rotate(*arguments: object) -> x509.Certificate:
        certificate, stored = await certify(*arguments), cluster.manager.store.view.cluster
        root_ca = replace(stored.root_ca, certificate_pem=ClusterCA().root.certificate_pem)
        await cluster.write(Update(replace(stored, root_ca=root_ca)))
        return certificate

    monkeypatch.setattr(BootstrapServicer, "_certify_node", certify_then_rotate)
    monkeypatch.setattr(servicer, "_role", lambda *_: Role.WORKER)
    set_caller(NEWCOMER)
    with pytest.raises(Unavailable, match="was rotated"):
        await servicer.IssueNodeCertificate(join_request("token"), None)


async def test_the_clusters_own_ca_certifies_a_managers_administrator(cluster: Cluster):
    request = ca_pb2.CertifyAdministratorRequest(csr_pem=make_csr()[1])
    response = await LocalCAServicer(node_id="m2", **parts_of(cluster)).CertifyAdministrator(request, None)
    assert identity_of(response.certificate_pem.encode()) == NodeIdentity("m2", Role.MANAGER, "ours")
