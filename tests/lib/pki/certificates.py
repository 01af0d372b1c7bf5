"""A throw-away cluster root and node certificates, for tests that speak real TLS."""

import datetime
import ipaddress
import ssl
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.pki.roles import OU_OF_ROLE
from pyswarm.proto.model.states import Role

DAY = datetime.timedelta(days=1)


class CertificateMaker:
    """One root CA; `issue` writes a node's certificate directory in the product's layout."""

    def __init__(self, cluster_id: str = "cluster-1", *, root_name: str = "") -> None:
        self.cluster_id = cluster_id
        self.key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, root_name or f"root of {cluster_id}")])
        self._root = (
            _builder(self._name, self._name, self.key.public_key())
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .sign(self.key, hashes.SHA256())
        )

    def issue(
        self,
        directory: Path,
        node_id: str,
        *,
        role: Role = Role.MANAGER,
        cluster_id: str | None = None,
        addresses: Sequence[str] = (),
        days_ago: int = 0,
    ) -> Path:
        """`addresses` are for third-party software that checks them; pyswarm identifies nodes by identity, not address.

        The certificate is valid for a day before and after `days_ago`.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        name = _subject(NodeIdentity(node_id, role, cluster_id or self.cluster_id))
        names: list[x509.GeneralName] = [x509.DNSName(node_id), x509.DNSName("swarm-manager")]
        names += [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
        certificate = (
            _builder(name, self._name, key.public_key(), days_ago=days_ago)
            .add_extension(x509.SubjectAlternativeName(names), False)
            .sign(self.key, hashes.SHA256())
        )
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "root-ca.crt").write_bytes(self._root.public_bytes(serialization.Encoding.PEM))
        (directory / "node.crt").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        (directory / "node.key").write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        return directory


def _builder(
    name: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, *, days_ago: int = 0
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC) - days_ago * DAY
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - DAY)
        .not_valid_after(now + DAY)
    )


def insecure_client_context() -> ssl.SSLContext:
    """A client context that trusts any server and presents no certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _subject(identity: NodeIdentity) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, identity.cluster_id),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, OU_OF_ROLE[identity.role]),
            x509.NameAttribute(NameOID.COMMON_NAME, identity.node_id),
        ]
    )
