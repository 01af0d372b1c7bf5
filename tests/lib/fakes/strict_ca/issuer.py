"""Check CSRs, and sign certificates with an intermediate CA."""

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from lib.fakes.strict_ca.protocol import Json, Problem, decode, encode

from pyswarm.manager.core.ca.root import certificate_time, certificate_to_pem, new_key

_CA_USAGE = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
"""keyCertSign and cRLSign."""


class Issuer:
    def __init__(self, now: float) -> None:
        root_key, self._key = new_key(), new_key()
        root_name, self._name = (x509.Name.from_rfc4514_string(f"CN=strict {role}") for role in ("root", "issuer"))

        def sign_ca(name: x509.Name, key: ec.EllipticCurvePrivateKey) -> str:
            builder = _builder(root_name, root_key, name, key.public_key(), now - 3600, now + 3650 * 86400)
            builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            return certificate_to_pem(builder.add_extension(_CA_USAGE, critical=True).sign(root_key, hashes.SHA256()))

        self.root_pem, self._intermediate_pem = sign_ca(root_name, root_key), sign_ca(self._name, self._key)

    def sign(
        self, key: ec.EllipticCurvePublicKey, host: str, *, not_before: float, not_after: float
    ) -> tuple[str, str]:
        """Return the certificate's ARI identifier and its chain. It has no subject, as in the newer profiles."""
        certificate = (
            _builder(self._name, self._key, x509.Name([]), key, not_before, not_after)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
            .add_extension(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        key_id = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()).digest
        serial = certificate.serial_number.to_bytes(certificate.serial_number.bit_length() // 8 + 1)
        return f"{encode(key_id)}.{encode(serial)}", f"{certificate_to_pem(certificate)}\n{self._intermediate_pem}"


def key_of_csr(text: str, *, host: str, account_jwk: Json) -> ec.EllipticCurvePublicKey:
    try:
        csr = x509.load_der_x509_csr(decode(text))
        names = list(csr.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except (ValueError, x509.ExtensionNotFound) as error:
        raise Problem(400, "badCSR", f"invalid CSR: {error}") from error
    key = csr.public_key()
    if not csr.is_signature_valid or not isinstance(key, ec.EllipticCurvePublicKey):
        raise Problem(400, "badCSR", "expected a valid ECDSA signature")
    if key.public_numbers().x == int.from_bytes(decode(account_jwk["x"])):
        raise Problem(400, "badCSR", "the certificate's key must differ from the account's")
    if names != [x509.DNSName(host)]:
        raise Problem(403, "unauthorized", "the CSR and the order have different names")
    return key


def _builder(
    issuer: x509.Name,
    issuer_key: ec.EllipticCurvePrivateKey,
    subject: x509.Name,
    key: ec.EllipticCurvePublicKey,
    not_before: float,
    not_after: float,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
        .not_valid_before(certificate_time(not_before))
        .not_valid_after(certificate_time(not_after))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )
