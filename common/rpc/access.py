"""Authorization rules for each RPC, read from the options in the proto files.

A method without an `access` option is denied to everyone. Rules are read only from the proto modules that the process
has imported, which are those of the services that it serves or calls. Importing the rest would cost each daemon a
megabyte.
"""

from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from msgspec import Struct

from pyswarm.common.rpc.identity import Caller
from pyswarm.proto import v1
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import options_pb2

_ROLE_NAMES = {"manager": Role.MANAGER, "worker": Role.WORKER}
_USER_ROLE_NAMES = {"viewer": UserRole.VIEWER, "operator": UserRole.OPERATOR, "admin": UserRole.ADMIN, "nobody": None}


class Rule(Struct, frozen=True):
    roles: frozenset[Role] = frozenset()
    anonymous: bool = False
    local: bool = False
    leader_only: bool = False
    only_looks: bool = False
    """Whether the method is read-only, so that an interrupted call cannot have had an effect."""
    user: UserRole | None = None
    """The minimum role that a user needs to call the method; None if users cannot call it."""
    scoped: bool = False
    """Whether users who are limited to stacks may call the method."""

    def admits(self, caller: Caller | None) -> bool:
        """Whether this caller may call the method. None is an anonymous caller. user_access.py decides for users."""
        if caller is None:
            return self.anonymous
        if caller.user_id:
            return False
        return self.local if caller.is_local else caller.role in self.roles

    def __str__(self) -> str:
        names = [name for name, role in _ROLE_NAMES.items() if role in self.roles]
        return ", ".join(names + ["anyone"] * self.anonymous + ["the local administrator"] * self.local) or "nobody"


CLOSED = Rule()

_known_rules: dict[str, Rule] = {}


def rule_of(method: str) -> Rule:
    """Return the rule of a method by its full path. Unknown methods allow no access."""
    if method not in _known_rules:
        with suppress(KeyError):
            _add_rules(options_pb2.DESCRIPTOR.pool.FindServiceByName(method.rpartition("/")[0].removeprefix("/")))
    return _known_rules.get(method, CLOSED)


def rules() -> Mapping[str, Rule]:
    """Import the whole protocol, and return {"/package.Service/Method": rule} for each method that has one."""
    for module in iter_modules(v1.__path__, f"{v1.__name__}."):
        if module.name.endswith("_pb2"):
            for service in import_module(module.name).DESCRIPTOR.services_by_name.values():
                _add_rules(service)
    return _known_rules


def _add_rules(service: Any) -> None:
    for method in service.methods:
        options = method.GetOptions()
        if options.HasExtension(options_pb2.access):
            access = options.Extensions[options_pb2.access]
            _known_rules[f"/{service.full_name}/{method.name}"] = Rule(
                roles=frozenset(_ROLE_NAMES[name] for name in access.roles),
                anonymous=access.anonymous,
                local=access.local,
                leader_only=options.Extensions[options_pb2.leader_only],
                only_looks=options.idempotency_level == options.NO_SIDE_EFFECTS,
                user=_USER_ROLE_NAMES[access.user or "nobody"],
                scoped=access.scoped,
            )
