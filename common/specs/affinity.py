"""Parse affinities between services: `service==cache`, `service!=web@node.labels.zone` (pure).

A task is placed near (`==`) or away from (`!=`) the tasks of services with that name or label
(`service.labels.tier==db`). Near means on the same node or, with `@`, on a node with the same value of that label. Only
the syntax is validated here; the scheduler's filter matches nodes.
"""

import re
from collections.abc import Collection
from functools import lru_cache
from typing import Final

from msgspec import Struct

from pyswarm.common.specs.constraint import parse_preference
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import InvalidArgument

_LABEL_PREFIX: Final = "service.labels."
_VALUE: Final = re.compile(r"[a-zA-Z0-9_.:/-]+")
_REMEDY: Final = (
    "Write service==NAME or service!=NAME, or match a service label: service.labels.tier==db. Append "
    "@node.labels.zone to compare zones instead of nodes."
)


class Affinity(Struct, frozen=True):
    """`label` is the service label to compare, or "" for the name. `domain` is the node label, or "" for the node."""

    label: str
    is_near: bool
    value: str
    domain: str


@lru_cache(maxsize=4096)
def parse_affinity(text: str) -> Affinity:
    """Return the affinity. Raises `InvalidArgument` with the reason."""
    rule, at, domain = text.partition("@")
    operator = "==" if "==" in rule else "!="
    subject, separator, value = (part.strip() for part in rule.partition(operator))
    if not separator or not _VALUE.fullmatch(value):
        raise InvalidArgument(f"invalid affinity {text!r}", remedy=_REMEDY)
    label = subject.removeprefix(_LABEL_PREFIX) if subject.startswith(_LABEL_PREFIX) else ""
    if not label and subject != "service":
        raise InvalidArgument(f"affinity {text!r}: unknown key {subject!r}", remedy=_REMEDY)
    if at:
        try:
            domain = parse_preference(domain.strip())
        except InvalidArgument as error:
            raise InvalidArgument(f"affinity {text!r}: {domain!r} is not a node label", remedy=_REMEDY) from error
    return Affinity(label, operator == "==", value, domain)


def with_stack_name(text: str, *, stack: str, services: Collection[str]) -> str:
    """Prefix the affinity's service with the stack's name if it is in the same stack file: `db` becomes `shop_db`."""
    affinity = parse_affinity(text)
    if affinity.label or affinity.value not in services:
        return text
    rule, at, domain = text.partition("@")
    operator = "==" if affinity.is_near else "!="
    return f"{rule.partition(operator)[0]}{operator}{stack_service_name(stack, affinity.value)}{at}{domain}"
