"""The CA flags of `init` and `restore` become pyswarmd's options, or are refused before anything is started."""

from pathlib import Path

import pytest
from lib.pki.imported_cas import make_ca

from pyswarm.cli.flags.ca_files import new_ca_options, restored_ca_options
from pyswarm.common.pki.ca_options import decode_ca
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA, RootCA

FLAG, SERVERS = "protocol=cfssl,url=https://ca.test", (ExternalCA("cfssl", "https://ca.test"),)


def test_the_flags_are_passed_on_with_their_files(tmp_path: Path) -> None:
    ca = make_ca()
    certificate, key = map(str, ca.write(tmp_path))
    assert new_ca_options(None, None, ()) == restored_ca_options(()) == {}
    assert decode_ca(new_ca_options(certificate, key, ())) == RootCA(ca.certificate_pem, ca.key_pem)
    assert decode_ca(new_ca_options(certificate, None, [FLAG])) == RootCA(ca.certificate_pem, external_cas=SERVERS)
    assert decode_ca(restored_ca_options([FLAG])) == RootCA(external_cas=SERVERS)


@pytest.mark.parametrize(
    ("certificate", "key", "flags", "words"),
    [
        (None, "key.pem", (), "--ca-key needs --ca-cert"),
        (None, None, (FLAG,), "--external-ca needs --ca-cert"),
        ("", "", (), "failed to read"),  # unset shell variables must not yield a generated CA
    ],
)
def test_incomplete_flags_are_refused(certificate: str | None, key: str | None, flags: tuple[str], words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        new_ca_options(certificate, key, flags)
