"""Image tickets are valid with every kind of CA, and through a rotation."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from lib.pki.imported_cas import make_ca
from msgspec.structs import replace

from pyswarm.common.pki.image_tickets import check_ticket
from pyswarm.manager.core.ca.root import key_to_pem, new_key
from pyswarm.manager.core.ca.tickets import public_ticket_key, sign_ticket
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import RootCA

RIGHT: dict[str, Any] = {"digest": "sha256:a", "node_id": "n1", "now": 1_800_000_000.0}
CA, RSA_CA = make_ca(), make_ca(key=rsa.generate_private_key(65537, 2048))
ROOT = RootCA(certificate_pem=CA.certificate_pem, key_pem=CA.key_pem, ticket_key_pem=key_to_pem(new_key()))
PUBLIC = public_ticket_key(ROOT.ticket_key_pem)


@pytest.mark.parametrize("key_pem", ["", RSA_CA.key_pem], ids=["external", "RSA"])
def test_the_ticket_key_signs_where_the_root_cannot(key_pem: str) -> None:
    root = replace(ROOT, certificate_pem=RSA_CA.certificate_pem, key_pem=key_pem)
    ticket, bundle = sign_ticket(root, **RIGHT), root.bundle_pem.encode()
    check_ticket(ticket, bundle, ticket_key=PUBLIC, **RIGHT)
    for other in (b"", public_ticket_key(key_to_pem(new_key()))):
        with pytest.raises(PermissionDenied, match="not from this cluster"):
            check_ticket(ticket, bundle, ticket_key=other, **RIGHT)
    ticket.until += 1
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        check_ticket(ticket, bundle, ticket_key=PUBLIC, **RIGHT)


def test_a_ticket_that_the_previous_release_signed_with_the_root_is_valid_while_that_is_trusted() -> None:
    ticket = sign_ticket(replace(ROOT, ticket_key_pem=CA.key_pem), **RIGHT)
    ticket.signature, ticket.ticket_key_signature = ticket.ticket_key_signature, b""
    check_ticket(ticket, (RSA_CA.certificate_pem + CA.certificate_pem).encode(), ticket_key=PUBLIC, **RIGHT)
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        check_ticket(ticket, RSA_CA.certificate_pem.encode(), ticket_key=PUBLIC, **RIGHT)


def test_a_ticket_outlives_the_root_that_it_was_made_under() -> None:
    check_ticket(sign_ticket(ROOT, **RIGHT), make_ca().certificate_pem.encode(), ticket_key=PUBLIC, **RIGHT)
