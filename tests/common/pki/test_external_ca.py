"""`--external-ca`, and Docker's `CAConfig`, describe the same servers or are refused with a cause."""

import random
from contextlib import suppress
from typing import Any

import pytest
from lib.pki.imported_cas import make_ca, make_tls_pair
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.pki.ca_options import decode_ca, encode_ca
from pyswarm.common.pki.external_ca import parse_external_cas, validate_external_cas
from pyswarm.engine.docker_json.ca_config import read_external_cas, read_new_ca
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA, RootCA

CA, TLS_CA = make_ca(), make_ca("TLS")
CLIENT = make_tls_pair(TLS_CA)
URL = "https://ca.test:8888/api/v1/cfssl/sign"
PLAIN = ExternalCA("cfssl", URL)
FULL = ExternalCA("cfssl", URL, TLS_CA.certificate_pem, CLIENT.certificate_pem, CLIENT.key_pem)
FILES = {
    "/ca": CA.certificate_pem,
    "/ca-key": CA.key_pem,
    "/tls,ca": TLS_CA.certificate_pem,
    "/cert": CLIENT.certificate_pem,
    "/key": CLIENT.key_pem,
}
FLAG = f'protocol=cfssl,url={URL},"cacert=/tls,ca",cert=/cert,key=/key'


def read(path: str) -> bytes:
    return FILES.get(path, "").encode()


def new_ca(**config: Any) -> RootCA | None:
    return read_new_ca(RecordingObject(config), read, now=SYSTEM_CLOCK.now())


def test_flags_are_parsed_in_order_with_their_files() -> None:
    assert parse_external_cas([f"URL={URL}, Protocol=CFSSL ", FLAG], read) == (PLAIN, FULL)


@pytest.mark.parametrize(
    ("flag", "words"),
    [
        ("", "needs a value for protocol="),
        (URL, "field 1 of --external-ca is not NAME=VALUE"),
        ("protocol=cfssl", "needs a value for url="),
        (f"protocol=cfssl,url={URL},cacert=", "needs a value for cacert="),
        (f"protocol=acme,url={URL}", "unknown external CA protocol 'acme'"),
        (f"protocol=cfssl,url={URL},url={URL}", "url= twice"),
        (f"protocol=cfssl,url={URL},profile=x", "unknown field 'profile'"),
        ('protocol=cfssl,"url', "invalid --external-ca"),
        ("protocol=cfssl,url=http://ca.test", "does not use https"),
        ("protocol=cfssl,url=ca.test:8888", "is not valid"),
        ("protocol=cfssl,url=https://ca.test:99999", "is not valid"),
        ("protocol=cfssl,url=https://ca..test", "is not valid"),
        ("protocol=cfssl,url=https://ca.test/a b", "is not valid"),
        ("protocol=cfssl,url=https://me:hunter2@ca.test", "contains a user name or password"),
        (f"protocol=cfssl,url={URL},cert=/cert", "only one of cert= and key="),
        (f"protocol=cfssl,url={URL},cert=/cert,key=/ca-key", "/ca-key does not match the first certificate in /cert"),
        (f"protocol=cfssl,url={URL},cacert=/key", "/key contains a PRIVATE KEY block"),
    ],
)
def test_a_wrong_flag_is_refused(flag: str, words: str) -> None:
    with pytest.raises(InvalidArgument, match=words) as raised:
        parse_external_cas([flag], read)
    assert raised.value.remedy
    assert "hunter2" not in str(raised.value)


def test_there_are_at_most_five_servers() -> None:
    with pytest.raises(InvalidArgument, match="6 external CAs"):
        parse_external_cas([FLAG] * 6, read)


def test_a_damaged_flag_never_crashes() -> None:
    chance, accepted = random.Random(1), 0
    for _ in range(1000):
        text = list(FLAG)
        for _ in range(2):
            text[chance.randrange(len(text))] = chance.choice(',"=:/[]@%\n\r\0 \udc80ü9')
        with suppress(InvalidArgument):
            accepted += len(parse_external_cas(["".join(text)], read))
    assert 0 < accepted < 500


def test_a_server_that_is_sent_back_keeps_its_key_but_another_url_does_not_get_it() -> None:
    shown = replace(FULL, key_pem="")
    assert validate_external_cas([shown], stored=[FULL]) == (FULL,)
    with pytest.raises(InvalidArgument, match="only one of cert= and key="):
        validate_external_cas([replace(shown, url="https://other.test")], stored=[FULL])


def test_a_ca_reaches_pyswarmd_unchanged_unless_it_is_too_large() -> None:
    root = RootCA(certificate_pem=CA.certificate_pem, external_cas=(FULL,))
    assert decode_ca(encode_ca(root)) == root
    with pytest.raises(InvalidArgument, match="exceed 48 KiB"):
        encode_ca(replace(root, external_cas=(replace(FULL, ca_certificate_pem="x" * 50_000),)))


@pytest.mark.parametrize(
    "config",
    [
        {"ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "Options": {"ca-cert": "/ca"}, "CACert": ""}]},
        {"ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "CACert": CA.certificate_pem}]},
        {"ExternalCAs": [{"URL": URL}], "SigningCACert": CA.certificate_pem},
    ],
    ids=["CLI 20.10", "CLI 28", "API"],
)
def test_dockers_clients_name_the_ca_in_three_ways(config: dict[str, Any]) -> None:
    assert new_ca(**config) == RootCA(certificate_pem=CA.certificate_pem, external_cas=(PLAIN,))


def test_dockers_api_imports_a_ca_with_its_key() -> None:
    assert new_ca(NodeCertExpiry=1) is None
    expected = RootCA(certificate_pem=CA.certificate_pem, key_pem=CA.key_pem)
    assert new_ca(SigningCACert=CA.certificate_pem, SigningCAKey=CA.key_pem) == expected


@pytest.mark.parametrize(
    ("config", "words"),
    [
        ({"ExternalCAs": [{"URL": URL}]}, "an external CA needs the CA's certificate"),
        ({"SigningCAKey": CA.key_pem}, "SigningCAKey needs the CA's certificate"),
        ({"ExternalCAs": [{"URL": URL, "Options": {"ca-cert": "ca.pem"}}]}, "not an absolute path"),
        ({"ExternalCAs": [{"URL": URL, "Options": {"profile": "x"}}]}, "unknown option 'profile'"),
        (
            {"ExternalCAs": [{"URL": URL, "CACert": TLS_CA.certificate_pem}], "SigningCACert": CA.certificate_pem},
            "different CA certificates",
        ),
    ],
)
def test_a_wrong_ca_config_is_refused(config: dict[str, Any], words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        new_ca(**config)


def test_dockers_clients_send_back_what_they_read_without_losing_tls_settings() -> None:
    options = {"tls-ca": "/tls,ca", "cert": "/cert", "key": "/key"}
    stored = read_external_cas(RecordingObject({"ExternalCAs": [{"URL": URL, "Options": options}]}), read)
    assert stored == (FULL,)
    shown = [{"Protocol": "cfssl", "URL": URL, "CACert": CA.certificate_pem}]
    assert read_external_cas(RecordingObject({"ExternalCAs": shown}), read, stored) == stored
