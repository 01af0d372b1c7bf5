"""Infer an error's reason and subject from its text, for daemons of releases that do not send them (pure).

Clients of those releases match the same texts, so the daemons must keep sending them.
"""

import re
from typing import Final

from pyswarm.proto.errors import NodeRemoved, NotFound, PermissionDenied, Reason, SwarmError

_TEXTS: Final = (
    ("failed-precondition", "This node is already part of a cluster", Reason.ALREADY_IN_CLUSTER),
    ("failed-precondition", " is in use by the following services: ", Reason.IN_USE_BY_SERVICES),
    ("failed-precondition", "cannot start a paused container", Reason.CONTAINER_PAUSED),
    ("failed-precondition", '" not found in $PATH', Reason.COMMAND_NOT_FOUND),
    ("failed-precondition", "no such file in the image", Reason.COMMAND_NOT_FOUND),
    ("not-found", "no such image", Reason.IMAGE_NOT_FOUND),
    ("not-found", "No such image", Reason.IMAGE_NOT_FOUND),
    ("not-found", " is not made for ", Reason.NO_MATCHING_PLATFORM),
    ("already-exists", "a service called", Reason.NAME_TAKEN),
    ("already-exists", "a network called", Reason.NAME_TAKEN),
    ("invalid-argument", "asks for something that this version does not know", Reason.UNKNOWN_FIELD),
    ("permission-denied", "it is open to nobody", Reason.UNKNOWN_METHOD),
)


def legacy_reason(error: SwarmError) -> str:
    """Return the reason that this error has in newer releases, or ""."""
    if error.remedy == NodeRemoved.remedy:
        return Reason.NODE_REMOVED
    if isinstance(error, PermissionDenied) and re.search(
        r"(?m)^(service|secret|config|network) \S+: [\w.-]+: ", error.message
    ):
        return Reason.FIELDS_REFUSED
    return next((reason for code, text, reason in _TEXTS if error.code == code and text in error.message), "")


def legacy_subject(error: SwarmError) -> str:
    match = isinstance(error, NotFound) and re.fullmatch("no such (service|node|secret|config): (.*)", error.message)
    return f"{match[1]} {match[2]}" if match else ""
