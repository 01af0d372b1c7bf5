"""A cluster with an imported or external CA: init, restore, join, renewal and outages, over real TLS."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from lib.docker_api.raw_client import RawClient, client_context, docker_files, node_of, over_tls
from lib.managers import backups
from lib.pki.ca_manager import CAManager
from lib.pki.cfssl import Cfssl
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.pki.grpc_servers import connect
from lib.pki.imported_cas import KeyPair, make_ca
from lib.specs.builders import FakeClock
from msgspec.structs import replace

from pyswarm.common.clients.ca_status import warnings_of
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.ca_options import encode_ca
from pyswarm.common.pki.csr import check_issued, make_csr
from pyswarm.common.pki.identity import expiry_of, issued_at_of
from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.manager.api.identity.ca import CAStatusServicer, LocalCAServicer
from pyswarm.manager.core.ca.lifetimes import ca_expiry_warnings
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.ca.tokens import make_join_tokens
from pyswarm.manager.member.bootstrap import bootstrap
from pyswarm.manager.member.initial_objects import initial_objects_file, read_initial_objects
from pyswarm.manager.member.restore import restore
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.model.objects import Cluster, RootCA
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc
from pyswarm.worker.agent.enroll import enroll

PARENT = make_ca("Parent")
CA = make_ca("Intermediate", parent=PARENT)


@pytest.fixture
def cfssl(tmp_path: Path) -> Iterator[Cfssl]:
    with Cfssl(tmp_path / "cfssl", ca=CA, profile={"expiry": "8760h"}) as server:
        yield server


def cluster_ca(pair: KeyPair) -> ClusterCA:
    ca, pem = ClusterCA(), pair.certificate_pem
    tokens = make_join_tokens(pem, worker_secret=b"w" * 16, manager_secret=b"m" * 16)
    ca.root = RootCA(certificate_pem=pem, key_pem=pair.key_pem, digest=root_digest(pem), join_tokens=tokens)
    return ca


@asynccontextmanager
async def manager_of(cfssl: Cfssl, directory: Path) -> AsyncIterator[CAManager]:
    async with CAManager(directory, ca=cluster_ca(cfssl.ca)).serving() as manager:
        root = replace(manager.ca.root, key_pem="", external_cas=(cfssl.external_ca,))
        for change in ({"format": FORMAT}, {"root_ca": root}):
            await manager.writer.write([Update(replace(manager.store.view.cluster, **change))])
        yield manager


async def join(manager: CAManager, directory: Path, clock: Any = SYSTEM_CLOCK) -> Path:
    paths = NodePaths(directory)
    await enroll(paths, {"token": manager.ca.root.join_tokens.worker, "remote": manager.remote}, clock)
    return paths.certificates.with_name("certificates.new")


async def renew(manager: CAManager, certificates: Path) -> str:
    key, csr = make_csr()
    async with connect(manager.api, certificates) as channel:
        request = ca_pb2.RenewNodeCertificateRequest(csr_pem=csr)
        response = await ca_pb2_grpc.CAStub(channel).RenewNodeCertificate(request, timeout=20)
    check_issued(response.certificate_pem, key_pem=key, root_pem=manager.ca.root.certificate_pem)
    return str(response.certificate_pem)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["P-256", "P-384", "P-521", "RSA"])
async def test_an_intermediate_is_the_only_trust_anchor(tmp_path: Path, kind: str) -> None:
    curves = {"P-256": ec.SECP256R1(), "P-384": ec.SECP384R1(), "P-521": ec.SECP521R1()}
    key = ec.generate_private_key(curves[kind]) if kind in curves else rsa.generate_private_key(65537, 2048)
    pair = make_ca("Intermediate", parent=PARENT, key=key)
    async with CAManager(tmp_path, ca=cluster_ca(pair)).serving() as manager:
        certificates = await join(manager, tmp_path / "w1")
        assert read_certificates(certificates).root.decode() == pair.certificate_pem
        await renew(manager, certificates)
        (node,) = manager.store.view.nodes()
        for relative in (PARENT, make_ca("Sibling", parent=PARENT)):
            foreign = cluster_ca(relative).issue(tmp_path / "foreign", node.id)
            (foreign / "root-ca.crt").write_text(pair.certificate_pem)
            with pytest.raises(Unavailable):
                await renew(manager, foreign)


async def test_the_docker_api_trusts_an_intermediate_but_not_its_parent(tmp_path: Path) -> None:
    ca, responses = cluster_ca(CA), []
    async with over_tls(node_of(ca, tmp_path / "node")) as port:
        for issuer in (CA, PARENT):
            folder = docker_files(cluster_ca(issuer), tmp_path / "client")
            context = client_context(ca, folder / "cert.pem", folder / "key.pem")
            context.load_verify_locations(cadata=PARENT.certificate_pem)  # as the guide advises
            client = await RawClient.to(port, context)
            client.send(b"GET /_ping HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
            responses.append((await client.until())[-2:])
            client.close()
    assert responses == [b"OK", b""]


@pytest.mark.long
async def test_during_an_outage_only_issuing_fails_and_the_status_says_so(cfssl: Cfssl, tmp_path: Path) -> None:
    async with manager_of(cfssl, tmp_path) as manager:
        status = CAStatusServicer(manager.store, Signer())

        async def warnings() -> list[str]:
            return warnings_of((await status.CheckExternalCAs(ca_pb2.CheckExternalCAsRequest(), None)).external_cas)

        certificates = await join(manager, tmp_path / "w1")
        assert await warnings() == []
        cfssl.stop()
        version = manager.store.view.version
        for attempt in (join(manager, tmp_path / "w2"), renew(manager, certificates)):
            with pytest.raises(FailedPrecondition, match=r"external CA issued no certificate: .*Connection refused"):
                await attempt
        assert manager.store.view.version == version
        problem, consequence = await warnings()
        assert problem == f"the external CA {cfssl.url} is unreachable: Connection refused"
        assert consequence.startswith("no certificate can be issued")
        cfssl.start()
        await renew(manager, certificates)
        assert await warnings() == []


@pytest.mark.long
async def test_the_cluster_goes_by_the_dates_that_cfssl_chose(cfssl: Cfssl, tmp_path: Path) -> None:
    async with manager_of(cfssl, tmp_path) as manager:
        with pytest.raises(FailedPrecondition, match="its certificate would not be valid there"):
            await join(manager, tmp_path / "late", FakeClock(SYSTEM_CLOCK.now() - 600))
        certificates = await join(manager, tmp_path / "w1")
        version = manager.store.view.cluster.version
        renewed = await renew(manager, certificates)
        cluster, (node,) = manager.store.view.cluster, manager.store.view.nodes()
    # The blacklist would otherwise forget a removed node after 90 days.
    assert cluster.older_certificates_until >= expiry_of(renewed.encode()) > SYSTEM_CLOCK.now() + 364 * DAY
    assert cluster.version == version
    assert node.agent_certificate_since == issued_at_of(read_certificates(certificates).certificate)


@pytest.mark.long
async def test_host_is_refused_because_its_certificate_would_last_too_long(cfssl: Cfssl, tmp_path: Path) -> None:
    async with manager_of(cfssl, tmp_path) as manager:
        parts = {"store": manager.store, "writer": manager.writer, "clock": SYSTEM_CLOCK, "entropy": SYSTEM_ENTROPY}
        request = ca_pb2.CertifyAdministratorRequest(csr_pem=make_csr()[1])
        with pytest.raises(FailedPrecondition, match="use a context"):
            await LocalCAServicer(node_id="m1", **parts).CertifyAdministrator(request, None)
    assert cfssl.signed() == 0


@pytest.mark.long
def test_init_stores_no_ca_key_and_writes_nothing_if_the_ca_is_down(cfssl: Cfssl, tmp_path: Path) -> None:
    paths = NodePaths(tmp_path / "m1")
    bootstrap(paths, encode_ca(cfssl.root_ca), SYSTEM_CLOCK, SYSTEM_ENTROPY)
    cluster, _ = read_initial_objects(initial_objects_file(paths), unlock_key=b"")
    assert isinstance(cluster, Cluster)
    assert (cluster.root_ca.key_pem, cluster.root_ca.external_cas) == ("", (cfssl.external_ca,))
    assert cluster.root_ca.ticket_key_pem
    assert cluster.older_certificates_until >= expiry_of(read_certificates(paths.certificates).certificate)
    cfssl.stop()
    with pytest.raises(FailedPrecondition, match="Connection refused"):
        bootstrap(NodePaths(tmp_path / "m2"), encode_ca(cfssl.root_ca), SYSTEM_CLOCK, SYSTEM_ENTROPY)
    assert not (tmp_path / "m2").exists()


@pytest.mark.long
async def test_a_backup_is_restored_with_either_kind_of_ca(
    cfssl: Cfssl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restored(name: str, options: dict[str, Any]) -> str:
        restore(NodePaths(tmp_path / name), options, SYSTEM_CLOCK, SYSTEM_ENTROPY)
        root, certificate, key = (pem.decode() for pem in read_certificates(NodePaths(tmp_path / name).certificates))
        check_issued(certificate, key_pem=key, root_pem=root)
        return root

    monkeypatch.setattr(backups, "CLOCK", SYSTEM_CLOCK)
    imported, _ = await backups.a_backup(tmp_path / "a", **encode_ca(cluster_ca(CA).root))
    external, _ = await backups.a_backup(tmp_path / "b", **encode_ca(cfssl.root_ca))
    assert restored("imported", imported) == restored("external", external) == CA.certificate_pem
    cfssl.stop()
    with pytest.raises(FailedPrecondition, match="Connection refused"):
        restored("down", external)
    assert not (tmp_path / "down").exists()
    with Cfssl(tmp_path / "moved", ca=CA) as moved:
        flag = encode_ca(RootCA(external_cas=(moved.external_ca,)))
        assert restored("moved", external | flag) == CA.certificate_pem
        with pytest.raises(InvalidArgument, match="signs with its own key"):
            restored("local", imported | flag)


def test_info_warns_a_month_before_the_ca_expires() -> None:
    snapshot = Snapshot.of(Cluster("c", root_ca=RootCA(certificate_pem=CA.certificate_pem)))
    end = expiry_of(CA.certificate_pem.encode())
    assert ca_expiry_warnings(snapshot, now=end - 31 * DAY) == []
    assert "pyswarm ca --rotate" in ca_expiry_warnings(snapshot, now=end - 29 * DAY)[0]
