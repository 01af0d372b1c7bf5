"""Docker's `TLSInfo`: the trusted roots, with the subject and public key of the issuing one in DER.

The certificate is the cluster's own, so a minimal DER walk is enough; a library would double this process's memory.
"""

import base64

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.pki.join_token import root_digest
from pyswarm.proto.model.objects import Node, NodeTrust, RootCA
from pyswarm.proto.model.states import RotationPhase

_SUBJECT_INDEX = 5
"""The subject follows version, serial number, signature, issuer and validity; then comes the key (RFC 5280, 4.1)."""


def swarm_tls_info(root_ca: RootCA) -> Json:
    """Return the swarm's `TLSInfo`. During a rotation its issuer is the new root, as in Docker."""
    return tls_info(root_ca.bundle_pem, issuer_pem=root_ca.trusted_pems[-1])


def node_tls_info(root_ca: RootCA, node: Node) -> Json:
    """Return a node's `TLSInfo`. `docker swarm ca --rotate` shows progress by comparing it with the swarm's."""
    rotation, trust = root_ca.rotation, node.trust or NodeTrust()
    if rotation is None:
        return swarm_tls_info(root_ca)
    new_pem = root_ca.trusted_pems[-1]
    old_pem = root_ca.certificate_pem if rotation.phase is RotationPhase.TRUST else rotation.certificate_pem
    previous_bundle = old_pem + new_pem if rotation.phase is RotationPhase.RETIRE else old_pem
    return tls_info(
        root_ca.bundle_pem if trust.agent_bundle_digest == root_ca.digest else previous_bundle,
        issuer_pem=new_pem if trust.agent_issuer_digest == root_digest(new_pem) else old_pem,
    )


def tls_info(root_pem: str, *, issuer_pem: str = "") -> Json:
    """Return the `TLSInfo` of trusted roots. The issuer is by default the first of them.

    If the issuer is not an X.509 v3 certificate, there is only `TrustRoot`.
    """
    info: Json = {"TrustRoot": root_pem}
    lines = (issuer_pem or root_pem).partition("-----END")[0].splitlines()
    try:
        der = base64.b64decode("".join(line for line in lines if not line.startswith("-")))
        offset = _content_range(der, _content_range(der, 0)[0])[0]
        for _ in range(_SUBJECT_INDEX):
            offset = _content_range(der, offset)[1]
        for name in ("CertIssuerSubject", "CertIssuerPublicKey"):
            end = _content_range(der, offset)[1]
            info[name], offset = base64.b64encode(der[offset:end]).decode(), end
    except (ValueError, IndexError):
        return {"TrustRoot": root_pem}
    return info


def _content_range(der: bytes, offset: int) -> tuple[int, int]:
    """Return where the content of the element at `offset` begins and ends."""
    first = der[offset + 1]
    if first < 0x80:
        return offset + 2, offset + 2 + first
    begin = offset + 2 + first - 0x80
    return begin, begin + int.from_bytes(der[offset + 2 : begin])
