"""Refusals of a user's writes: the managers report them, and the CLI locates them in the stack file (pure).

An error has one line for each refusal, `SUBJECT: FIELD: MESSAGE`. That form is part of the protocol.
"""

import re
from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from pyswarm.proto.errors import PermissionDenied, Reason

REFUSALS_MAX: Final = 20
"""The maximum number of refusals in one error, which must fit in a gRPC status."""

_LINE: Final = re.compile(r"(service|secret|config|network) (\S+): ([\w.-]+): (.+)")


class Refusal(NamedTuple):
    """`kind` and `name` are those of the object. `field` is a path in its spec, or "" for the whole object.

    The audit log stores `message`, so it must not quote environment values or option values.
    """

    kind: str
    name: str
    field: str
    message: str
    remedy: str = ""
    clause: str = ""
    """If `message` ends by saying that an admin is needed, the part before that. Another refusal may quote it."""

    def __str__(self) -> str:
        return ": ".join(filter(None, (f"{self.kind} {self.name}".strip(), self.field, self.message)))


def needs_admin(service: str, field: str, clause: str, remedy: str) -> Refusal:
    return Refusal("service", service, field, f"{clause} and needs an admin", remedy, clause)


def raise_refusals(refusals: Iterable[Refusal]) -> None:
    """Raise one PermissionDenied that lists the refusals, if there are any."""
    if distinct := list(dict.fromkeys(islice(refusals, REFUSALS_MAX))):
        remedies = dict.fromkeys(refusal.remedy for refusal in distinct)
        raise PermissionDenied("\n".join(map(str, distinct)), remedy=" ".join(remedies), reason=Reason.FIELDS_REFUSED)


def parse_refusal(line: str) -> Refusal | None:
    """Return the refusal in one line of such an error, if it names a field."""
    match = _LINE.fullmatch(line)
    return None if match is None else Refusal(*match.groups())
