"""Infer an error's reason from its text, for daemons of releases that do not send one (pure).

Clients of those releases match the same texts, so the daemons must keep sending them.
"""

from typing import Final

from pyswarm.proto.errors import Reason

_TEXTS: Final = (
    ("failed-precondition", "This node is already part of a cluster", Reason.ALREADY_IN_CLUSTER),
    ("failed-precondition", " is in use by the following services: ", Reason.IN_USE_BY_SERVICES),
    ("not-found", "no such image", Reason.IMAGE_NOT_FOUND),
    ("not-found", "No such image", Reason.IMAGE_NOT_FOUND),
    ("not-found", " is not made for ", Reason.NO_MATCHING_PLATFORM),
    ("already-exists", "a service called", Reason.NAME_TAKEN),
    ("already-exists", "a network called", Reason.NAME_TAKEN),
    ("invalid-argument", "asks for something that this version does not know", Reason.UNKNOWN_FIELD),
    ("permission-denied", "it is open to nobody", Reason.UNKNOWN_METHOD),
)


def legacy_reason(code: str, message: str) -> str:
    """Return the reason that an error with this code and message has, or ""."""
    return next((reason for known_code, text, reason in _TEXTS if code == known_code and text in message), "")
