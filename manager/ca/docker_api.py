"""Issue certificates for the Docker API over TCP. They carry no node role, so no other cluster API accepts them."""

import ipaddress
import re
from collections.abc import Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from pyswarm.common.daemon.engine_sockets import CLIENT_UNIT, SERVER_UNIT
from pyswarm.manager.ca.issue import leaf
from pyswarm.manager.ca.root import key_from_pem
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import RootCA

_HOST_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")
_RESERVED_NAME = re.compile(r"(?:swarm-(?:manager|worker|ca)|[a-z0-9]{25})\.?")
"""Names that nodes verify in each other's certificates: a role, the CA, or a node id."""


def issue_for_docker_api(
    root: RootCA, csr_pem: str, *, cluster_id: str, hosts: Sequence[str], now: float, expiry_seconds: float, serial: int
) -> x509.Certificate:
    """Return a client certificate or, with `hosts`, a server certificate for those names and addresses."""
    if not expiry_seconds > 0:
        raise InvalidArgument("a certificate's expiry must be positive")
    unit, usage = (
        (SERVER_UNIT, ExtendedKeyUsageOID.SERVER_AUTH) if hosts else (CLIENT_UNIT, ExtendedKeyUsageOID.CLIENT_AUTH)
    )
    parts = (
        (NameOID.ORGANIZATION_NAME, cluster_id),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
        (NameOID.COMMON_NAME, unit),
    )
    builder = (
        leaf(root, csr_pem, now=now, expiry_seconds=expiry_seconds, serial=serial)
        .subject_name(x509.Name([x509.NameAttribute(*part) for part in parts]))
        .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
    )
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_host, hosts)), critical=False)
    return builder.sign(key_from_pem(root.key_pem), hashes.SHA256())


def _host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError as error:
        name = text.lower()
        if _RESERVED_NAME.fullmatch(name):
            raise InvalidArgument(
                f"{text!r} is reserved for authentication between nodes", remedy="Name the machine's address instead."
            ) from error
        if not _HOST_NAME.fullmatch(name):
            raise InvalidArgument(f"{text!r} is neither a host name nor an IP address") from error
        return x509.DNSName(name)
