"""An operator's CA files are accepted however they were saved, and refused with a cause if they cannot work."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID
from lib.pki.imported_cas import make_ca

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.pki.imported_ca import import_ca
from pyswarm.common.pki.pem_files import read_file, read_regular_file
from pyswarm.manager.core.ca.root import leaf_usage
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA, RootCA

ROOT = make_ca("Root")
CA = make_ca("Intermediate", parent=ROOT)
CERTIFICATE, KEY = CA.certificate_pem.encode(), CA.key_pem.encode()
EXPECTED = RootCA(certificate_pem=CA.certificate_pem, key_pem=CA.key_pem)
SERVERS = (ExternalCA("cfssl", "https://ca.test"),)


def imported(certificate: bytes, key: bytes | None, servers: tuple[ExternalCA, ...] = ()) -> RootCA:
    return import_ca(
        certificate, key, servers, now=SYSTEM_CLOCK.now(), certificate_source="ca.pem", key_source="ca.key"
    )


def refusal(certificate: bytes, key: bytes | None, servers: tuple[ExternalCA, ...] = ()) -> str:
    with pytest.raises(InvalidArgument) as raised:
        imported(certificate, key, servers)
    assert raised.value.remedy
    assert CA.key_pem.splitlines()[1] not in str(raised.value)
    return raised.value.message


SAVED_AS: dict[str, Callable[[str], bytes]] = {
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "BOM": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "text around": lambda text: f"Bag Attributes\n  friendlyName: Zürich - CA\n{text}\n-- end\n".encode("latin-1"),
    "indented": lambda text: text.replace("\n", " \n    ").encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
}


@pytest.mark.parametrize("form", SAVED_AS)
def test_the_way_a_file_was_saved_makes_no_difference(form: str) -> None:
    assert imported(SAVED_AS[form](CA.certificate_pem), SAVED_AS[form](CA.key_pem)) == EXPECTED


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
@pytest.mark.parametrize("key_format", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_der_and_older_key_formats_are_read(encoding: Encoding, key_format: PrivateFormat) -> None:
    key = CA.key.private_bytes(encoding, key_format, NoEncryption())
    assert imported(CA.certificate.public_bytes(encoding), key) == EXPECTED


def test_one_file_may_hold_parameters_key_and_certificate() -> None:
    both = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n" + KEY + CERTIFICATE
    assert imported(both, both) == EXPECTED


@pytest.mark.parametrize("step", [1, -1])
def test_of_a_chain_only_the_signing_ca_is_trusted(step: int) -> None:
    chain = b"".join([CERTIFICATE, CERTIFICATE, ROOT.certificate_pem.encode()][::step])
    assert imported(chain, KEY) == EXPECTED
    assert imported(chain, None, SERVERS) == RootCA(certificate_pem=CA.certificate_pem, external_cas=SERVERS)
    assert "does not match" in refusal(chain, ROOT.key_pem.encode())


@pytest.mark.parametrize(
    ("certificate", "key", "servers", "words"),
    [
        (KEY, CERTIFICATE, (), "ca.pem contains a PRIVATE KEY block, but no certificate"),
        (CERTIFICATE, CERTIFICATE, (), "ca.key contains a CERTIFICATE block, but no private key"),
        (b"", KEY, (), "ca.pem contains no complete certificate"),
        (CERTIFICATE[:-60], KEY, (), "ca.pem contains no complete certificate"),
        (CERTIFICATE[:100] + CERTIFICATE[104:], KEY, (), "ca.pem contains a damaged certificate"),
        (CERTIFICATE, b"", (), "ca.key contains no complete private key"),
        (CERTIFICATE, KEY + ROOT.key_pem.encode(), (), "ca.key contains 2 private keys"),
        (CERTIFICATE, ROOT.key_pem.encode(), (), "key in ca.key does not match the certificate in ca.pem"),
        (CERTIFICATE, None, (), "neither a key nor an external CA"),
        (CERTIFICATE, KEY, SERVERS, "both a key and an external CA"),
        (CERTIFICATE + make_ca("Other").certificate_pem.encode(), None, SERVERS, "do not form one chain"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_wrong_files_are_named(certificate: bytes, key: bytes | None, servers: Any, words: str) -> None:
    assert words in refusal(certificate, key, servers)


@pytest.mark.parametrize(
    ("encoding", "key_format"),
    [
        (Encoding.PEM, PrivateFormat.PKCS8),
        (Encoding.DER, PrivateFormat.PKCS8),
        (Encoding.PEM, PrivateFormat.TraditionalOpenSSL),
    ],
)
def test_an_encrypted_key_is_recognized(encoding: Encoding, key_format: PrivateFormat) -> None:
    key = CA.key.private_bytes(encoding, key_format, BestAvailableEncryption(b"password"))
    assert refusal(CERTIFICATE, key) == "the private key in ca.key is encrypted"


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ({"is_ca": False}, "is not a CA certificate"),
        ({"days": (-9, -1)}, "expired on"),
        ({"days": (-9, 0.5)}, "expires within a day"),
        ({"days": (1, 9)}, "is not valid before"),
        ({"extensions": [leaf_usage()]}, "may not sign certificates"),
        ({"extensions": [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])]}, "both server and client"),
        ({"extensions": [x509.NameConstraints([x509.DNSName("example.com")], None)]}, "has name constraints"),
        (
            {"extensions": [x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"")], "critical": True},
            "critical extension 1.2.3.4",
        ),
        ({"key": ed25519.Ed25519PrivateKey.generate()}, "neither ECDSA nor RSA"),
        ({"key": ec.generate_private_key(ec.SECP256K1())}, "curve secp256k1"),
        ({"key": rsa.generate_private_key(65537, 1024)}, "RSA key of 1024 bits"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_certificate_that_cannot_be_the_clusters_ca_is_refused(how: dict[str, Any], words: str) -> None:
    ca = make_ca(**how)
    assert words in refusal(ca.certificate_pem.encode(), ca.key_pem.encode())


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::UserWarning")  # cryptography warns about some damaged names and serial numbers
def test_damaged_files_are_accepted_or_refused_but_never_crash() -> None:
    chance, refused = random.Random(1), 0
    der_key = CA.key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    for _ in range(2000):
        files = [
            bytearray(each)
            for each in chance.choice([(CERTIFICATE, KEY), (CA.certificate.public_bytes(Encoding.DER), der_key)])
        ]
        damaged = chance.choice(files)
        damaged[chance.randrange(len(damaged))] = chance.randrange(256)
        try:
            imported(*map(bytes, files))
        except InvalidArgument:
            refused += 1
    assert refused > 1000


def test_unreadable_files_are_named(tmp_path: Path) -> None:
    for path, words in (
        (tmp_path / "none", "No such file"),
        (tmp_path, "Is a directory"),
        ("/dev/zero", "larger than"),
    ):
        with pytest.raises(InvalidArgument, match=words):
            read_file(str(path))
        with pytest.raises(InvalidArgument, match="is not a file on this node"):
            read_regular_file(str(path))
