"""Validate a user's spec and the label of a key (pure)."""

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import astuple

from pyswarm.common.problems import raise_if_any
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import LAYER_LIMIT_MAX_BYTES, LAYER_LIMIT_MIN_BYTES
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES
from pyswarm.proto.model.users import Quota, UserRole, UserSpec

GRANTS_MAX: Final = 100
"""The maximum number of stacks, networks, port ranges or domains of one user."""

LABEL_CHARACTERS_MAX: Final = 64

STORE_QUOTA_MIN_BYTES: Final = 16 * 1024

EXPIRES_AT_MAX: Final = 253_370_764_800.0
"""The start of the year 9999, so that every expiry can be printed as a date."""

RESERVED_NAMES: Final = frozenset({"root"})
"""`whoami` and the audit log use this name for a manager's local administrator."""

_USER_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.@-]*[a-zA-Z0-9])?")
_NETWORK_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
_DOMAIN_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_DOMAIN_CHARACTERS_MAX: Final = 253


def validate_user_spec(spec: UserSpec) -> None:
    """Raise InvalidArgument that lists all problems of the spec."""
    raise_if_any(f"user {spec.name!r}", _problems(spec))


def key_label(text: str) -> str:
    """Sanitize a key's label for storage: its holder chose it, and it is shown in admins' terminals."""
    return "".join(c for c in text[:LABEL_CHARACTERS_MAX] if c.isprintable()).strip()


def _problems(spec: UserSpec) -> Iterator[Problem]:
    if len(spec.name) > NAME_CHARACTERS_MAX or not _USER_NAME.fullmatch(spec.name):
        yield Problem(
            "invalid name",
            f"Use up to {NAME_CHARACTERS_MAX} letters, digits and `_.@-`, with a letter or digit at both ends.",
        )
    if spec.name.casefold() in RESERVED_NAMES:
        yield Problem("the name is reserved for root on a manager", "Choose another name.")
    if spec.role is UserRole.UNSET:
        yield Problem("no role is given", "Give --role viewer, operator or admin.")
    if not 0 <= spec.expires_at <= EXPIRES_AT_MAX:
        yield Problem("the expiry is not a valid date", "Give --expires a duration, a date or `never`.")
    if spec.role is UserRole.ADMIN and spec.is_scoped:
        yield Problem("an admin cannot be limited to stacks", "Use --role operator, or no --stack.")
    if not spec.is_scoped and (spec.networks or spec.ports or spec.domains):
        yield Problem(
            "networks, ports and domains only apply to a user who is limited to stacks",
            "Give --stack too, or no --network, --ports and --domain.",
        )
    if not spec.is_scoped and spec.restricts_stacks:
        yield Problem(
            "quotas, default limits and --require-userns only apply to a user who is limited to stacks",
            "Give --stack too.",
        )
    yield from _quota_problems(spec.quota or Quota())
    if max(map(len, (spec.stacks, spec.networks, spec.ports, spec.domains))) > GRANTS_MAX:
        yield Problem(
            f"more than {GRANTS_MAX} stacks, networks, port ranges or domains", "Use patterns such as 'review-*'."
        )
    else:
        yield from _grant_problems(spec)


def _quota_problems(quota: Quota) -> Iterator[Problem]:
    if min(astuple(quota)) < 0:
        yield Problem("the quota has a negative figure", "Give 0 for no limit.")
    layer_bytes_max = min(quota.disk_bytes or LAYER_LIMIT_MAX_BYTES, LAYER_LIMIT_MAX_BYTES)
    for flag, size, least, most in (
        ("--quota-memory", quota.memory_bytes, MEMORY_LIMIT_MIN_BYTES, 0),
        ("--quota-disk", quota.disk_bytes, LAYER_LIMIT_MIN_BYTES, 0),
        ("--quota-store", quota.store_bytes, STORE_QUOTA_MIN_BYTES, 0),
        ("--default-memory-limit", quota.default_memory_bytes, MEMORY_LIMIT_MIN_BYTES, quota.memory_bytes),
        ("--default-layer-limit", quota.default_layer_bytes, LAYER_LIMIT_MIN_BYTES, layer_bytes_max),
    ):
        if 0 < size < least:
            yield Problem(f"{flag} is less than {format_bytes(least)}", "Give a size with its unit, such as 512m.")
        elif 0 < most < size:
            yield Problem(
                f"{flag} is more than the {format_bytes(most)} that a container can get", "Give a smaller default."
            )


def _grant_problems(spec: UserSpec) -> Iterator[Problem]:
    for stack in spec.stacks:
        if stack == "*":
            yield Problem("the stack pattern '*' has no prefix", "To allow the whole cluster, omit --stack.")
        elif not is_object_name(stack.removesuffix("*") + "x" * stack.endswith("*")):
            yield Problem(f"invalid stack {stack!r}", f"{NAME_REMEDY} A pattern is a prefix followed by one `*`.")
    for network in spec.networks:
        if len(network) > NAME_CHARACTERS_MAX or not _NETWORK_NAME.fullmatch(network):
            yield Problem(f"invalid network name {network!r}", "Give a name that `pyswarm network ls` shows.")
    for ports in spec.ports:
        if not 1 <= ports.first <= ports.last <= 65535:
            yield Problem(f"invalid ports {ports}", "Give a port or FIRST-LAST, between 1 and 65535.")
    for domain in spec.domains:
        labels = domain.removeprefix("*.").split(".")
        if len(domain) > _DOMAIN_CHARACTERS_MAX or not all(map(_DOMAIN_LABEL.fullmatch, labels)):
            yield Problem(f"invalid domain {domain!r}", "Give a host name in lower case, or `*.` followed by one.")
