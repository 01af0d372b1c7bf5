"""Image tickets: signed, expiring permissions for one node to download one image from its peers.

They are signed with the cluster's ticket key, which every manager has and which a root rotation does not change. A node
that serves images gets the public key with its image assignments.
"""

from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm.common import previous_release
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.v1 import layers_pb2 as pb

VALIDITY_SECONDS: Final = 3600
CLOCK_SKEW_SECONDS: Final = 300
"""The tolerated difference between the clocks of managers and nodes."""

_PURPOSE: Final = "pyswarm image ticket 1"
"""Domain separation prefix: no certificate starts like this, so a ticket's signature is valid for nothing else."""


def make_ticket(ticket_key: ec.EllipticCurvePrivateKey, digest: str, node_id: str, *, now: float) -> pb.Ticket:
    ticket = pb.Ticket(digest=digest, node_id=node_id, until=int(now) + VALIDITY_SECONDS)
    ticket.ticket_key_signature = ticket_key.sign(_signed_payload(ticket), ec.ECDSA(hashes.SHA256()))
    return ticket


def check_ticket(
    ticket: pb.Ticket, root_pem: bytes, *, digest: str, node_id: str, now: float, ticket_key: bytes = b""
) -> None:
    """Raise PermissionDenied unless the ticket lets this node read this image now.

    `root_pem` holds the trusted roots, and `ticket_key` is the public key as the managers sent it.
    """
    remedy = "A node may download only the images of its own tasks."
    candidates = []
    if ticket_key:
        key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), ticket_key)
        candidates.append((key, ticket.ticket_key_signature))
    if previous_release.MANAGERS_MAY_LACK_TICKET_KEY:
        candidates += [(key, ticket.signature) for key in _root_keys(root_pem)]
    if not any(_is_signed(ticket, key, signature) for key, signature in candidates):
        raise PermissionDenied("the image download ticket is not from this cluster's managers", remedy=remedy)
    if ticket.node_id != node_id:
        raise PermissionDenied("the image download ticket is for another node", remedy=remedy)
    if ticket.digest != digest:
        raise PermissionDenied("the image download ticket is for another image", remedy=remedy)
    if not -CLOCK_SKEW_SECONDS <= ticket.until - now <= VALIDITY_SECONDS + CLOCK_SKEW_SECONDS:
        raise PermissionDenied(
            "the image download ticket has expired or is not valid yet",
            remedy="Compare the clocks of this node and the managers.",
        )


def _signed_payload(ticket: pb.Ticket) -> bytes:
    return "\0".join((_PURPOSE, ticket.digest, ticket.node_id, str(ticket.until))).encode()


def _is_signed(ticket: pb.Ticket, key: ec.EllipticCurvePublicKey, signature: bytes) -> bool:
    try:
        key.verify(signature, _signed_payload(ticket), ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


@lru_cache(maxsize=2)
def _root_keys(root_pem: bytes) -> tuple[ec.EllipticCurvePublicKey, ...]:
    keys = (root.public_key() for root in x509.load_pem_x509_certificates(root_pem))
    return tuple(key for key in keys if isinstance(key, ec.EllipticCurvePublicKey))
