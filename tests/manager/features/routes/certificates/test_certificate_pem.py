"""Users' PEM secrets, their status, and the local CA."""

import ssl
from itertools import permutations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509 import verification

from pyswarm.manager.core.ca.root import certificate_time, certificate_to_pem, key_to_pem, new_key
from pyswarm.manager.features.routes.certificates.keys import sign_locally, with_new_keys
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.certificates.status import certificate_status
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.routes import PROXY_NAME, Proxy, Route
from pyswarm.proto.model.spec import SecretSpec

NOW = 1e9


def certificate(subject, issuer, key=None, algorithm=hashes.SHA256):
    issuer_name, subject_name = (x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, subject))
    return certificate_to_pem(
        x509.CertificateBuilder(issuer_name, subject_name, (key or new_key()).public_key(), 1)
        .not_valid_before(certificate_time(NOW))
        .not_valid_after(certificate_time(NOW + 100))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(subject)]), critical=False)
        .sign(new_key(), algorithm())
    )


LEAF_KEY = new_key()
KEY, LEAF, INTERMEDIATE = key_to_pem(LEAF_KEY), certificate("*.Shop.example", "ca", LEAF_KEY), certificate("ca", "root")


@pytest.mark.long
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_encoding_line_ends_order_and_extra_text_make_no_difference(encoding):
    for parts in permutations([KEY, LEAF, INTERMEDIATE, certificate("root", "root") + certificate("other", "root")]):
        data = "Bag Attributes\n".join(parts).replace("\n", "\r\n").encode(encoding)
        assert inspect_pem(data).pem.decode() == KEY + LEAF + INTERMEDIATE


def test_a_wildcard_covers_exactly_one_label():
    hosts = ["a.shop.example", "*.shop.example", "shop.example", "a.b.shop.example", "*.a.shop.example"]
    assert list(filter(inspect_pem((KEY + LEAF).encode()).covers, hosts)) == hosts[:2]


UNUSABLE = {
    "no complete certificate": "",
    "no certificate": KEY,
    "no private key": LEAF,
    "2 private keys": KEY + key_to_pem(new_key()) + LEAF,
    "matches none": KEY + INTERMEDIATE,
    "damaged certificate": KEY + LEAF[:100] + LEAF[108:],
    "unsupported key": KEY + LEAF + certificate("ca", "root", ec.generate_private_key(ec.SECP256K1())),
    "unsupported signature": KEY + certificate("a", "ca", LEAF_KEY, hashes.SHA224),
    "larger than": KEY + LEAF * 1000,
}


@pytest.mark.parametrize("cause", UNUSABLE)
def test_unusable_content_is_refused(cause):
    with pytest.raises(InvalidArgument, match=cause):
        inspect_pem(UNUSABLE[cause].encode())


def test_a_certificate_that_only_openssl_rejects_is_refused():
    with_visible_string = ssl.PEM_cert_to_DER_cert(LEAF).replace(b"\x0c\x02ca", b"\x1a\x02ca")
    with pytest.raises(InvalidArgument, match="OpenSSL"):
        inspect_pem((KEY + ssl.DER_cert_to_PEM_cert(with_visible_string)).encode())


def test_an_rsa_key_is_accepted_unless_it_is_damaged():
    key = rsa.generate_private_key(65537, 2048)
    leaf, n = certificate("a", "ca", key), key.private_numbers()
    assert inspect_pem((key_to_pem(key) + leaf).encode()).names == ("a",)
    damaged = rsa.RSAPrivateNumbers(n.p, n.q, n.d + 2, n.dmp1, n.dmq1, n.iqmp, n.public_numbers)
    with pytest.raises(InvalidArgument, match="damaged"):
        inspect_pem((key_to_pem(damaged.private_key(unsafe_skip_rsa_key_validation=True)) + leaf).encode())


@pytest.mark.parametrize(
    ("host", "secret", "now", "error"),
    [
        ("a.shop.example", "own", NOW, ""),
        ("a.shop.example", "own", NOW - 1, "the certificate in secret own is not valid yet"),
        ("a.shop.example", "own", NOW + 100, "the certificate in secret own has expired"),
        ("b.example", "own", NOW, "the certificate in secret own is not for b.example"),
        ("b.example", "gone", NOW, "secret gone does not exist"),
        ("b.example", "empty", NOW, "secret empty is unusable: it contains no complete certificate"),
    ],
)
def test_the_status_of_a_users_certificate(host, secret, now, error):
    contents = {"own": (KEY + LEAF).encode(), "empty": b""}
    snapshot = Snapshot.of(*(Secret(id=name, spec=SecretSpec(name=name, data=data)) for name, data in contents.items()))
    assert certificate_status(snapshot, Route(host, certificate=secret), now=now).error == error


def test_the_local_ca_is_trusted_only_for_local_names():
    proxy = with_new_keys(Proxy(id=PROXY_NAME), now=NOW)
    roots = verification.Store(x509.load_pem_x509_certificates(proxy.local_ca_pem.encode()))
    policy = verification.PolicyBuilder().store(roots).time(certificate_time(NOW))

    def verify(host):
        leaf = x509.load_pem_x509_certificate(sign_locally(proxy, host, now=NOW).encode())
        policy.build_server_verifier(x509.DNSName(host)).verify(leaf, [])

    for host in ("shop.test", "localhost", "a" * 63 + ".b.internal"):
        verify(host)
    for host in ("shop.example", "shop.contest"):
        with pytest.raises(verification.VerificationError, match="name constraint"):
            verify(host)
