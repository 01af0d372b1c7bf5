"""Sign image tickets with the cluster's ticket key (common/pki/image_tickets.py)."""

from functools import lru_cache

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common.pki.image_tickets import make_ticket
from pyswarm.manager.core.ca.root import key_from_pem
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.v1 import layers_pb2 as pb


def sign_ticket(root: RootCA, digest: str, node_id: str, *, now: float) -> pb.Ticket:
    key = _ecdsa_key(root.ticket_key_pem)
    assert key is not None, "every cluster has a ticket key"
    return make_ticket(key, digest, node_id, now=now)


@lru_cache(maxsize=1)
def public_ticket_key(ticket_key_pem: str) -> bytes:
    """Return the public key with which nodes verify tickets, or b"" if the cluster has no ticket key."""
    key = _ecdsa_key(ticket_key_pem)
    if key is None:
        return b""
    return key.public_key().public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)


def _ecdsa_key(pem: str) -> ec.EllipticCurvePrivateKey | None:
    key = key_from_pem(pem) if pem else None
    return key if isinstance(key, ec.EllipticCurvePrivateKey) else None
