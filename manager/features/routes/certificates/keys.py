"""Generate the proxy's keys, and sign certificates with the local CA.

Users add the local CA to their browsers, so it is unrelated to the cluster's root and can sign only for private names.
"""

import base64
import hashlib
import json
from collections.abc import Collection
from ipaddress import ip_network
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from pyswarm.common.pki.pem_files import certificate_to_pem, key_to_pem
from pyswarm.manager.core.ca.root import BACKDATE_SECONDS, certificate_time, key_from_pem, leaf_usage, new_key
from pyswarm.proto.model.routes import LOCAL_DOMAINS, PRIVATE_DOMAINS, Proxy, is_in_domain

_DOMAINS: Final = (*LOCAL_DOMAINS, *PRIVATE_DOMAINS)
_CA_DAYS: Final = 20 * 365
_LEAF_DAYS: Final = 90
_PLACEHOLDER_HOST: Final = "placeholder.invalid"
_CA_USAGE: Final = x509.KeyUsage(
    digital_signature=False,
    key_cert_sign=True,
    crl_sign=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


def with_new_keys(proxy: Proxy, *, now: float) -> Proxy:
    account_key, ca_key = new_key(), new_key()
    return replace(
        proxy,
        account_key_pem=key_to_pem(account_key),
        account_thumbprint=_thumbprint(account_key),
        local_ca_pem=_local_ca(ca_key, (), now),
        local_ca_key_pem=key_to_pem(ca_key),
        placeholder_pem=_placeholder(now),
    )


def with_local_names(proxy: Proxy, hosts: Collection[str], *, now: float) -> Proxy:
    """Reissue the local CA's certificate if it does not permit all `hosts`.

    Its key and subject stay, so the certificate that clients have keeps working for the names that it permits.
    """
    if not names_outside_local_ca(proxy, hosts):
        return proxy
    key = key_from_pem(proxy.local_ca_key_pem)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return replace(proxy, local_ca_pem=_local_ca(key, hosts, now))


def names_outside_local_ca(proxy: Proxy, hosts: Collection[str]) -> list[str]:
    """Return the private names among `hosts` that the local CA's name constraints do not permit."""
    certificate = x509.load_pem_x509_certificate(proxy.local_ca_pem.encode())
    constraints = certificate.extensions.get_extension_for_class(x509.NameConstraints).value
    permitted = {name.value for name in constraints.permitted_subtrees or ()}
    domains = permitted.intersection(_DOMAINS)
    return sorted(host for host in hosts if host not in permitted and not any(is_in_domain(host, d) for d in domains))


def sign_locally(proxy: Proxy, host: str, *, now: float) -> str:
    """Return a new key and its certificate, in PEM."""
    key, ca_key = new_key(), key_from_pem(proxy.local_ca_key_pem)
    certificate = (
        # A common name holds at most 64 characters.
        _builder(_name(host if len(host) <= 64 else "pyswarm route"), key, now=now, days=_LEAF_DAYS)
        .issuer_name(x509.load_pem_x509_certificate(proxy.local_ca_pem.encode()).subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(leaf_usage(), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, hashes.SHA256())
    )
    return key_to_pem(key) + certificate_to_pem(certificate)


def _local_ca(key: ec.EllipticCurvePrivateKey, hosts: Collection[str], now: float) -> str:
    # The suffix keeps the CAs of several clusters apart in one trust store.
    name = _name(f"pyswarm local CA {_thumbprint(key)[:8]}")
    # Name constraints cannot express "any name without a dot", and permitting a label also permits its subdomains.
    labels = sorted({host for host in hosts if "." not in host}.difference(_DOMAINS))
    addresses = [x509.IPAddress(ip_network(cidr)) for cidr in ("0.0.0.0/0", "::/0")]
    constraints = x509.NameConstraints(
        permitted_subtrees=[x509.DNSName(domain) for domain in (*_DOMAINS, *labels)],
        excluded_subtrees=[*addresses, *(x509.DNSName(f".{label}") for label in labels)],
    )
    return certificate_to_pem(
        _builder(name, key, now=now, days=_CA_DAYS)
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_CA_USAGE, critical=True)
        .add_extension(constraints, critical=True)
        .sign(key, hashes.SHA256())
    )


def _placeholder(now: float) -> str:
    key, name = new_key(), _name(_PLACEHOLDER_HOST)
    certificate = (
        _builder(name, key, now=now, days=_CA_DAYS)
        .issuer_name(name)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(_PLACEHOLDER_HOST)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return key_to_pem(key) + certificate_to_pem(certificate)


def _builder(subject: x509.Name, key: ec.EllipticCurvePrivateKey, *, now: float, days: int) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(certificate_time(now - BACKDATE_SECONDS))
        .not_valid_after(certificate_time(now + days * 86400))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _thumbprint(key: ec.EllipticCurvePrivateKey) -> str:
    """Return the JWK thumbprint (RFC 7638), without importing josepy into the manager."""
    point = key.public_key().public_numbers()
    jwk = {"crv": "P-256", "kty": "EC", "x": _base64url(point.x.to_bytes(32)), "y": _base64url(point.y.to_bytes(32))}
    return _base64url(hashlib.sha256(json.dumps(jwk, separators=(",", ":")).encode()).digest())


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
