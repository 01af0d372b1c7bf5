"""Certificate profiles: the contents of a leaf certificate, whichever CA signs it (no I/O)."""

import ipaddress
import re
from collections.abc import Sequence

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from pyswarm.common.daemon.engine_sockets import CLIENT_UNIT, SERVER_UNIT
from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.pki.roles import OU_OF_ROLE
from pyswarm.manager.core.ca.root import ROOT_NAME
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.states import Role

_HOST_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")

_RESERVED_NAME = re.compile(r"(?:swarm-(?:manager|worker|ca)|[a-z0-9]{25})\.?")
"""Names that nodes verify in each other's certificates: a role, the CA, or a node id."""


class Profile(Struct, frozen=True, kw_only=True):
    """A leaf's subject (O, OU, CN), subject alternative names (`hosts`), extended key usages and lifetime.

    An external CA takes usages and lifetime from its own configuration. It may add usages, and change the lifetime.
    With `has_strict_expiry`, a longer lifetime is refused, because the store cannot revoke such a certificate.
    """

    cluster_id: str
    unit: str
    common_name: str
    hosts: tuple[str, ...] = ()
    is_server: bool = False
    is_client: bool = True
    expiry_seconds: float
    has_strict_expiry: bool = False

    def subject(self) -> x509.Name:
        return x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, self.cluster_id),
                x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, self.unit),
                x509.NameAttribute(NameOID.COMMON_NAME, self.common_name),
            ]
        )

    def alternative_names(self) -> list[x509.GeneralName]:
        return [_general_name(host) for host in self.hosts]

    def usages(self) -> list[x509.ObjectIdentifier]:
        enabled = {ExtendedKeyUsageOID.SERVER_AUTH: self.is_server, ExtendedKeyUsageOID.CLIENT_AUTH: self.is_client}
        return [usage for usage, is_enabled in enabled.items() if is_enabled]


def node_profile(identity: NodeIdentity, *, expiry_seconds: float, is_server: bool = True) -> Profile:
    """Return the profile of a node certificate. With `is_server=False`, it is an administrator certificate."""
    unit = OU_OF_ROLE[identity.role]
    return Profile(
        cluster_id=identity.cluster_id,
        unit=unit,
        common_name=identity.node_id,
        hosts=(identity.node_id, unit, ROOT_NAME) if identity.role is Role.MANAGER else (identity.node_id, unit),
        is_server=is_server,
        expiry_seconds=expiry_seconds,
    )


def docker_api_profile(*, cluster_id: str, hosts: Sequence[str], expiry_seconds: float) -> Profile:
    """Return the profile of a client certificate or, with `hosts`, of a server with those names and addresses."""
    if not expiry_seconds > 0:
        raise InvalidArgument("a certificate's expiry must be positive")
    unit = SERVER_UNIT if hosts else CLIENT_UNIT
    return Profile(
        cluster_id=cluster_id,
        unit=unit,
        common_name=unit,
        hosts=tuple(map(_host, hosts)),
        is_server=bool(hosts),
        is_client=not hosts,
        expiry_seconds=expiry_seconds,
        has_strict_expiry=not hosts,
    )


def _host(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text))
    except ValueError as error:
        name = text.lower()
        if _RESERVED_NAME.fullmatch(name):
            raise InvalidArgument(
                f"{text!r} is reserved for authentication between nodes", remedy="Name the machine's address instead."
            ) from error
        if not _HOST_NAME.fullmatch(name):
            raise InvalidArgument(f"{text!r} is neither a host name nor an IP address") from error
        return name


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
