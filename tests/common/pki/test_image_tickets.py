"""A ticket is good for one node, image, cluster and hour."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from pyswarm.common.pki.image_tickets import check_ticket, make_ticket
from pyswarm.manager.core.ca.root import certificate_to_pem, self_signed_root
from pyswarm.proto.errors import PermissionDenied

NOW = 1_800_000_000.0
KEY, OTHER_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
ROOT = certificate_to_pem(self_signed_root(KEY, now=NOW, serial=1)).encode()
RIGHT: dict[str, Any] = {"digest": "sha256:a", "node_id": "n1", "now": NOW}
PUBLIC = KEY.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)


@pytest.mark.parametrize("later", [-299, 0, 3600 + 299])
def test_five_minutes_of_clock_skew_are_tolerated(later: int) -> None:
    check_ticket(make_ticket(KEY, **RIGHT), ROOT, ticket_key=PUBLIC, **{**RIGHT, "now": NOW + later})


@pytest.mark.parametrize(
    ("other", "words"),
    [
        ({"node_id": "n2"}, "another node"),
        ({"digest": "sha256:b"}, "another image"),
        ({"now": NOW + 3600 + 301}, "expired or is not valid yet"),
        ({"now": NOW - 301}, "expired or is not valid yet"),
    ],
)
def test_a_ticket_for_something_else_is_rejected(other: dict[str, Any], words: str) -> None:
    with pytest.raises(PermissionDenied, match=words):
        check_ticket(make_ticket(KEY, **RIGHT), ROOT, ticket_key=PUBLIC, **{**RIGHT, **other})


def test_a_ticket_of_another_cluster_is_rejected() -> None:
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        check_ticket(make_ticket(OTHER_KEY, **RIGHT), ROOT, ticket_key=PUBLIC, **RIGHT)


@pytest.mark.parametrize(
    ("member", "value"), [("node_id", "n2"), ("digest", "x"), ("until", 1), ("ticket_key_signature", b"")]
)
def test_a_modified_ticket_is_rejected(member: str, value: object) -> None:
    ticket = make_ticket(KEY, **RIGHT)
    setattr(ticket, member, value)
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        check_ticket(ticket, ROOT, ticket_key=PUBLIC, **RIGHT)
