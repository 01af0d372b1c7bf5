"""Docker's `TLSInfo`: the root certificate, with its subject and public key in DER.

The certificate is the cluster's own, so a minimal DER walk is enough; a library would double the engine's size.
"""

import base64

from pyswarm.common.docker_api.cluster.meta_json import Json

_SUBJECT = 5
"""The subject follows version, serial number, signature, issuer and validity; then comes the key (RFC 5280, 4.1)."""


def tls_info(root_pem: str) -> Json:
    """Return the `TLSInfo` of an X.509 v3 certificate; for anything else, only `TrustRoot`."""
    info: Json = {"TrustRoot": root_pem}
    try:
        der = base64.b64decode("".join(line for line in root_pem.splitlines() if not line.startswith("-")))
        at = _content(der, _content(der, 0)[0])[0]
        for _ in range(_SUBJECT):
            at = _content(der, at)[1]
        for name in ("CertIssuerSubject", "CertIssuerPublicKey"):
            end = _content(der, at)[1]
            info[name], at = base64.b64encode(der[at:end]).decode(), end
    except (ValueError, IndexError):
        return {"TrustRoot": root_pem}
    return info


def _content(der: bytes, at: int) -> tuple[int, int]:
    """Return where the content of the element at `at` begins and ends."""
    first = der[at + 1]
    if first < 0x80:
        return at + 2, at + 2 + first
    begin = at + 2 + first - 0x80
    return begin, begin + int.from_bytes(der[at + 2 : begin])
