"""Authorization rules for each RPC, read from the options in the proto files (pure). No option means no access."""

from collections.abc import Mapping
from functools import cache

from msgspec import Struct

from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.rpc.identity import Caller
from pyswarm.proto.v1 import (
    audit_pb2,
    build_pb2,
    ca_pb2,
    control_pb2,
    dispatcher_pb2,
    layers_pb2,
    local_pb2,
    logs_pb2,
    metrics_pb2,
    needs_pb2,
    networks_pb2,
    options_pb2,
    overview_pb2,
    raft_pb2,
    relay_pb2,
    root_rotation_pb2,
    runtime_pb2,
    usage_pb2,
    users_pb2,
)

_FILES = (
    audit_pb2,
    build_pb2,
    ca_pb2,
    control_pb2,
    dispatcher_pb2,
    layers_pb2,
    local_pb2,
    logs_pb2,
    metrics_pb2,
    needs_pb2,
    networks_pb2,
    overview_pb2,
    raft_pb2,
    relay_pb2,
    root_rotation_pb2,
    runtime_pb2,
    usage_pb2,
    users_pb2,
)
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
    """The lowest role of a user who may call; None if no user may."""
    scoped: bool = False
    """Whether users who are limited to stacks may call."""

    def admits(self, caller: Caller | None) -> bool:
        """Whether this caller may call; None is a caller without an identity. Users: see user_access.py."""
        if caller is None:
            return self.anonymous
        if caller.user_id:
            return False
        return self.local if caller.is_local else caller.role in self.roles

    def __str__(self) -> str:
        names = [name for name, role in _ROLE_NAMES.items() if role in self.roles]
        return ", ".join(names + ["anyone"] * self.anonymous + ["the local administrator"] * self.local) or "nobody"


CLOSED = Rule()


@cache
def rules() -> Mapping[str, Rule]:
    """Return {"/package.Service/Method": rule} for every method of the protocol that states its access."""
    by_method = {}
    for module in _FILES:
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                options = method.GetOptions()
                if options.HasExtension(options_pb2.access):
                    access = options.Extensions[options_pb2.access]
                    by_method[f"/{service.full_name}/{method.name}"] = Rule(
                        roles=frozenset(_ROLE_NAMES[name] for name in access.roles),
                        anonymous=access.anonymous,
                        local=access.local,
                        leader_only=options.Extensions[options_pb2.leader_only],
                        only_looks=options.idempotency_level == options.NO_SIDE_EFFECTS,
                        user=_USER_ROLE_NAMES[access.user or "nobody"],
                        scoped=access.scoped,
                    )
    return by_method


def rule_of(method: str) -> Rule:
    """Return the rule of a method by its full path; unknown methods are closed."""
    return rules().get(method, CLOSED)
