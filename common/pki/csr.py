"""Create a node's key and certificate signing request (CSR), and verify the issued certificate.

The private key never leaves the node.
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common.pki.pem_files import key_to_pem
from pyswarm.common.pki.trust import is_trusted
from pyswarm.proto.errors import Internal

_RENEWAL = b"pyswarm: renew the certificate of this key\n"
"""Domain separation prefix, so that a signature made for another purpose is not valid for a renewal."""


def make_csr() -> tuple[str, str]:
    """Return (private key, certificate request) as PEM. The request's names are empty: the CA sets them."""
    key = ec.generate_private_key(ec.SECP256R1())
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return key_to_pem(key), request.public_bytes(serialization.Encoding.PEM).decode()


def sign_renewal(csr_pem: str, key_pem: bytes) -> bytes:
    """Sign a certificate request with a key that was certified before."""
    key = serialization.load_pem_private_key(key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "nodes only have ECDSA keys"
    return key.sign(_RENEWAL + csr_pem.encode(), ec.ECDSA(hashes.SHA256()))


def is_renewal_signed(csr_pem: str, signature: bytes, certificate: x509.Certificate) -> bool:
    """Whether `signature` was made by `sign_renewal` with the key of `certificate`."""
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(signature, _RENEWAL + csr_pem.encode(), ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


def check_issued(certificate_pem: str, *, key_pem: str, root_pem: str) -> None:
    """Raise Internal unless the certificate is for this key and signed by one of the roots.

    Installing any other certificate would lock the node out of its cluster.
    """
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
        x509.load_pem_x509_certificates(root_pem.encode())
        key = serialization.load_pem_private_key(key_pem.encode(), password=None)
    except ValueError as error:
        raise Internal(f"the manager issued an invalid certificate: {error}") from error
    if certificate.public_key() != key.public_key():
        raise Internal("the manager issued a certificate for another key than the requested one")
    if not is_trusted(certificate_pem.encode(), root_pem.encode()):
        raise Internal("the manager issued a certificate that its own root has not signed")
