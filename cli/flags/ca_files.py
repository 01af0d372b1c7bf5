"""Read the files that the flags of a certificate authority name. Loads `cryptography`."""

import time
from collections.abc import Sequence
from typing import Any

from pyswarm.common.pki.ca_options import encode_ca
from pyswarm.common.pki.external_ca import parse_external_cas
from pyswarm.common.pki.imported_ca import import_ca
from pyswarm.common.pki.pem_files import read_file
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import RootCA


def new_ca_options(ca_cert: str | None, ca_key: str | None, external_ca: Sequence[str]) -> dict[str, Any]:
    """Return pyswarmd's options for `init` with these flags. Raises InvalidArgument."""
    if ca_cert is None and ca_key is None and not external_ca:
        return {}
    if ca_cert is None:
        raise InvalidArgument(
            f"{'--external-ca' if external_ca else '--ca-key'} needs --ca-cert",
            remedy="Add --ca-cert FILE, with the certificate of the CA that signs.",
        )
    return encode_ca(read_ca(ca_cert, ca_key, external_ca))


def read_ca(ca_cert: str, ca_key: str | None, external_ca: Sequence[str]) -> RootCA:
    """Return the CA that the flags name. Raises InvalidArgument."""
    return import_ca(
        read_file(ca_cert),
        None if ca_key is None else read_file(ca_key),
        parse_external_cas(external_ca),
        now=time.time(),
        certificate_source=ca_cert,
        key_source=ca_key or "",
    )


def restored_ca_options(external_ca: Sequence[str]) -> dict[str, Any]:
    """Return pyswarmd's options for `restore` with this flag. Raises InvalidArgument."""
    if not external_ca:
        return {}
    return encode_ca(RootCA(external_cas=parse_external_cas(external_ca)))
