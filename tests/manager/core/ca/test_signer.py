"""The signer issues the same certificates with a local key and through a real cfssl, and distrusts cfssl's answers."""

import asyncio
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import make_ca, make_tls_pair
from lib.specs.builders import FakeClock
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.pki.csr import check_issued, make_csr
from pyswarm.common.pki.identity import NodeIdentity, identity_of
from pyswarm.common.rpc.tls import Certificates
from pyswarm.manager.core.ca.cfssl_protocol import ExternalCAFailure, decode_response, verify_certificate
from pyswarm.manager.core.ca.issue import public_key_of, sign_locally
from pyswarm.manager.core.ca.profile import Profile, docker_api_profile, node_profile
from pyswarm.manager.core.ca.root import certificate_to_pem, new_key
from pyswarm.manager.core.ca.signer import ExternalCAUnavailable, Signer
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.model.states import Role

DAY = 24 * 3600.0
IDENTITY = NodeIdentity("n1", Role.MANAGER, "ours")
NODE = node_profile(IDENTITY, expiry_seconds=DAY)
KEY, CSR = make_csr()
CA = make_ca()
LOCAL = RootCA(certificate_pem=CA.certificate_pem, key_pem=CA.key_pem)


@pytest.fixture(scope="module")
def cfssl(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cfssl]:
    with Cfssl(tmp_path_factory.mktemp("cfssl"), ca=CA) as server:
        yield server


@pytest.fixture
def silent_url() -> Iterator[str]:
    """A server that accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"https://127.0.0.1:{listener.getsockname()[1]}"


def with_server(cfssl: Cfssl, **changes: str) -> RootCA:
    return replace(cfssl.root_ca, external_cas=(replace(cfssl.external_ca, **changes),))


def names_of(certificate: x509.Certificate) -> set[str]:
    extensions = [each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
    return {str(name.value) for names in extensions for name in names}


@pytest.mark.long
@pytest.mark.parametrize(
    "profile",
    [
        NODE,
        Profile(cluster_id="ours", unit="swarm-user", common_name="u1", expiry_seconds=DAY),
        docker_api_profile(cluster_id="ours", hosts=["10.0.0.1", "fd00::1", "Node.Test"], expiry_seconds=DAY),
        docker_api_profile(cluster_id="ours", hosts=[], expiry_seconds=90 * DAY),
    ],
    ids=lambda profile: profile.unit,
)
async def test_both_kinds_of_ca_issue_every_profile(cfssl: Cfssl, profile: Profile) -> None:
    for root in (LOCAL, cfssl.root_ca):
        certificate = await Signer().sign(root, CSR, profile)
        check_issued(certificate_to_pem(certificate), key_pem=KEY, root_pem=CA.certificate_pem)
        assert (certificate.subject, names_of(certificate)) == (profile.subject(), set(profile.hosts))


@pytest.mark.long
async def test_a_request_with_names_never_reaches_cfssl(cfssl: Cfssl) -> None:
    empty, signed = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])), cfssl.signed()
    for builder in (
        x509.CertificateSigningRequestBuilder().subject_name(NODE.subject()),
        empty.add_extension(x509.SubjectAlternativeName(NODE.alternative_names()), critical=False),
        empty.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True),
    ):
        csr = builder.sign(new_key(), hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
        with pytest.raises(InvalidArgument, match="contains names or extensions"):
            await Signer().sign(cfssl.root_ca, csr, NODE)
    assert cfssl.signed() == signed


@pytest.mark.long
async def test_a_docker_client_certificate_may_not_outlast_its_request(cfssl: Cfssl) -> None:
    profile = docker_api_profile(cluster_id="ours", hosts=[], expiry_seconds=DAY)
    with pytest.raises(FailedPrecondition, match="issues certificates for 90 days"):
        await Signer().sign(cfssl.root_ca, CSR, profile)


@pytest.mark.long
async def test_servers_are_tried_in_order_each_with_a_timeout(cfssl: Cfssl, silent_url: str, tmp_path: Path) -> None:
    stopped = Cfssl(tmp_path, ca=CA)
    failing = (replace(cfssl.external_ca, url=silent_url), stopped.external_ca)
    signer = Signer(timeout_seconds=0.5)
    with pytest.raises(ExternalCAUnavailable, match=r"did not answer within 0.5 s; .* unreachable: Connection refused"):
        await signer.sign(replace(cfssl.root_ca, external_cas=failing), CSR, NODE)
    root, signed = replace(cfssl.root_ca, external_cas=(stopped.external_ca, cfssl.external_ca)), cfssl.signed()
    assert identity_of(certificate_to_pem(await Signer().sign(root, CSR, NODE)).encode()) == IDENTITY
    assert await signer.check(root) == ["is unreachable: Connection refused", ""]
    with stopped:
        await Signer().sign(root, CSR, NODE)
        assert await signer.check(root) == ["", ""]
    assert (stopped.signed(), cfssl.signed() - signed) == (1, 1)


@pytest.mark.long
async def test_mistakes_in_the_servers_description_are_explained(cfssl: Cfssl) -> None:
    base = cfssl.url.removesuffix("/api/v1/cfssl/sign")
    await Signer().probe(with_server(cfssl, url=base))
    for root, words in (
        (with_server(cfssl, url=f"{base}/sign"), "HTTP 404, but not with cfssl's JSON"),
        (with_server(cfssl, ca_certificate_pem=CA.certificate_pem), "TLS certificate that is not trusted"),
        (with_server(cfssl, ca_certificate_pem=""), "TLS certificate that is not trusted"),
        (with_server(cfssl, url=cfssl.url.replace("127.0.0.1", "localhost")), "Hostname mismatch"),
        (replace(cfssl.root_ca, certificate_pem=make_ca().certificate_pem), "not with the key of the CA certificate"),
    ):
        with pytest.raises(ExternalCAUnavailable, match=words) as raised:
            await Signer().probe(root)
        assert raised.value.remedy


@pytest.mark.long
@pytest.mark.parametrize(
    ("profile", "words"),
    [
        ({"usages": ["digital signature", "server auth"]}, "lacks `server auth` or `client auth`"),
        ({"usages": ["key encipherment", "server auth", "client auth"]}, "without the usage `digital signature`"),
        ({"is_ca": True, "ca_constraint": {"is_ca": True}}, "returned a CA certificate"),
        ({"name_whitelist": "example[.]com$"}, "refused the request"),
        ({"expiry": "6m"}, "returned a certificate that is valid from"),
    ],
)
async def test_a_misconfigured_cfssl_is_reported_until_it_signs(tmp_path: Path, profile: Any, words: str) -> None:
    signer = Signer()
    with Cfssl(tmp_path, profile=profile) as cfssl:
        with pytest.raises(ExternalCAUnavailable, match=words):
            await signer.sign(cfssl.root_ca, CSR, NODE)
        assert words in (await signer.check(cfssl.root_ca))[0]
        cfssl.stop()
        cfssl.configure({})
        cfssl.start()
        await signer.sign(cfssl.root_ca, CSR, NODE)
        assert await signer.check(cfssl.root_ca) == [""]


@pytest.mark.long
async def test_managers_authenticate_with_their_own_certificate_or_with_cert(tmp_path: Path) -> None:
    own = certificate_to_pem(await Signer().sign(LOCAL, CSR, NODE))
    client = make_tls_pair(CA)
    with Cfssl(tmp_path, ca=CA, tls_ca=CA, client_ca=CA) as cfssl:
        root = with_server(cfssl, ca_certificate_pem="")
        with pytest.raises(ExternalCAUnavailable, match="add cert=FILE,key=FILE"):
            await Signer().probe(root)
        await Signer(own_certificates=lambda: Certificates(b"", own.encode(), KEY.encode())).probe(root)
        await Signer().probe(with_server(cfssl, certificate_pem=client.certificate_pem, key_pem=client.key_pem))


@pytest.mark.long
async def test_concurrent_requests_each_get_their_own_certificate(cfssl: Cfssl) -> None:
    signer, csrs = Signer(), [make_csr()[1] for _ in range(20)]
    certificates = await asyncio.gather(*(signer.sign(cfssl.root_ca, csr, NODE) for csr in csrs))
    assert [each.public_key() for each in certificates] == [public_key_of(csr) for csr in csrs]


async def test_an_expired_ca_signs_nothing() -> None:
    with pytest.raises(FailedPrecondition, match="CA certificate expired on"):
        await Signer(FakeClock(SYSTEM_CLOCK.now() + 4000 * DAY)).sign(LOCAL, CSR, NODE)


@pytest.mark.parametrize(
    ("csr", "changes", "words"),
    [
        (make_csr()[1], {}, "for another key"),
        (CSR, {"unit": "swarm-worker"}, "returned the subject"),
        (CSR, {"cluster_id": "theirs"}, "returned the subject"),
        (CSR, {"hosts": (*NODE.hosts, "n2")}, "returned the alternative names"),
        (CSR, {"hosts": ()}, "returned the alternative names"),
    ],
    ids=["key", "role", "cluster", "added name", "no names"],
)
def test_an_answer_with_another_key_or_other_names_is_refused(csr: str, changes: Any, words: str) -> None:
    now = SYSTEM_CLOCK.now()
    answer = sign_locally(LOCAL, csr, replace(NODE, **changes), now=now, serial=1)
    with pytest.raises(ExternalCAFailure, match=words):
        verify_certificate(answer, root=CA.certificate, key=public_key_of(CSR), profile=NODE, now=now)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b"[" * 100_000,
        b'{"success": true}',
        b'{"success": true, "result": {"certificate": 1}}',
        b'{"success": true, "result": {"certificate": "x"}}',
        json.dumps({"success": False, "errors": [{"message": "\x1b[2J\n" * 1000}]}).encode(),
    ],
    ids=range(7),
)
def test_a_malformed_response_becomes_one_short_line(body: bytes) -> None:
    with pytest.raises(ExternalCAFailure) as raised:
        decode_response(200, body)
    assert raised.value.problem.isprintable()
    assert len(raised.value.problem) < 600
