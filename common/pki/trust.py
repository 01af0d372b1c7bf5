"""Trust bundles: which root signed a certificate, and what a process does next during a root rotation (pure).

A bundle is the PEM text of the trusted roots: one, or the old and the new one in that order. trust_follower.py carries
out the steps; the leader drives the phases (manager/core/ca/rotation.py).
"""

from enum import Enum, auto
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from pyswarm.common.pki.join_token import root_digest
from pyswarm.proto.errors import PermissionDenied, Reason, Unavailable

REJOIN_REMEDY: Final = "Run `pyswarm leave --force` on the node, and have it join again."

_END: Final = b"-----END CERTIFICATE-----"


class RootRetired(PermissionDenied):
    """A certificate's root is no longer trusted."""

    def __init__(self, message: str, *, remedy: str | None = None, reason: str = Reason.ROOT_RETIRED) -> None:
        super().__init__(message, remedy=remedy, reason=reason)


class TrustStep(Enum):
    NONE = auto()
    ADD_ROOT = auto()
    REISSUE = auto()
    DROP_ROOT = auto()


def next_step(*, certificate: bytes, bundle: bytes, desired_bundle: bytes, signing_root: bytes) -> TrustStep:
    """Return the next step for a process that holds `certificate` and `bundle`.

    Raises RootRetired if `desired_bundle` lacks the certificate's root: no manager would accept it for a renewal.
    """
    if not is_trusted(certificate, desired_bundle):
        raise missed_rotation_error()
    if bundle_digest(bundle) != bundle_digest(desired_bundle):
        return TrustStep.DROP_ROOT if drops_root(bundle, desired_bundle) else TrustStep.ADD_ROOT
    return TrustStep.NONE if is_trusted(certificate, signing_root) else TrustStep.REISSUE


def check_trusted(certificate: bytes, bundle: bytes) -> None:
    """Raise RootRetired if the root that signed a peer's certificate was retired after the connection was opened."""
    if not is_trusted(certificate, bundle):
        raise RootRetired(
            "the certificate is from a root CA that the cluster has retired",
            remedy="Connect again with a certificate of the new root. A node that has none must rejoin the cluster.",
        )


def missed_rotation_error() -> RootRetired:
    return RootRetired(
        "the cluster's root CA was rotated without this node, which must join the cluster again", remedy=REJOIN_REMEDY
    )


def drops_root(bundle: bytes, next_bundle: bytes) -> bool:
    return not set(roots_of(bundle)) <= set(roots_of(next_bundle))


def check_not_older(renewed: bytes, *, current: bytes, bundle: bytes) -> None:
    """Raise Unavailable if `current` was signed by the new root, but `renewed` by the old one."""
    newest = roots_of(bundle)[-1]
    if is_trusted(current, newest) and not is_trusted(renewed, newest):
        raise Unavailable("a manager with outdated state issued a certificate of the old root CA")


def bundle_digest(bundle: bytes) -> str:
    return root_digest(bundle.decode())


def issuer_digest(certificate: bytes, bundle: bytes) -> str:
    """Return the digest of the root that signed a certificate, or "". If both share a key, return the new root's."""
    return next((bundle_digest(root) for root in reversed(roots_of(bundle)) if is_trusted(certificate, root)), "")


@lru_cache(maxsize=8192)
def is_trusted(certificate: bytes, bundle: bytes) -> bool:
    """Return whether a root in `bundle` signed the certificate. Validity periods are not checked."""
    try:
        leaf = x509.load_pem_x509_certificate(certificate)
    except ValueError:
        return False
    return any(_is_signed_by(leaf, root) for root in roots_of(bundle))


def roots_of(bundle: bytes) -> list[bytes]:
    """Return the text of each root. Only surrounding white space is removed, so its digest does not change."""
    return [part.lstrip() + _END for part in bundle.split(_END)[:-1]]


def _is_signed_by(leaf: x509.Certificate, root: bytes) -> bool:
    try:
        leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(root))
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True
