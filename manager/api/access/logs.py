"""Decide who may read the logs of removed tasks (pure).

A stack's name can be reused by somebody else. A user therefore reads the logs of a service that exists and is visible,
of tasks that were created since the stack's oldest service, or after the user got access to the stack's name.
"""

from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.users import User
from pyswarm.proto.v1.logs_pb2 import LogSource

_EVERYTHING: Final = "*"


class LogReader(Struct, frozen=True):
    """`user` is None for root. The snapshots are unfiltered."""

    rights: Rights
    user: User | None

    def may_know_of(self, snapshot: Snapshot, source: LogSource) -> bool:
        """Whether a log is in the caller's scope today."""
        if (service := snapshot.service(source.service_id)) is not None:
            return self.rights.can_see(service)
        scope = self.rights.scope
        return scope is None or scope.has_stack(source.stack)

    def may_read(self, snapshot: Snapshot, source: LogSource) -> bool:
        if not self.may_know_of(snapshot, source):
            return False
        if self.user is None or self.rights.is_admin or snapshot.service(source.service_id) is not None:
            return True
        return source.task_created_at >= min(
            _access_since(self.user, source.stack), _deployed_since(snapshot, source.stack)
        )


def with_access_times(snapshot: Snapshot, plan: Plan, *, now: float) -> Plan:
    """Record in a plan that creates or updates a user since when the user has had each part of the scope."""
    if not can_store(snapshot, "User.access_since"):
        return plan

    changes: list[Change] = []
    for change in plan.changes:
        if isinstance(change, Create | Update) and isinstance(user := change.object, User):
            before = snapshot.find(User, user.id)
            times = {entry: _granted_at(snapshot, before, entry, now) for entry in _entries(user)}
            changes.append(replace(change, object=replace(user, access_since=times)))
        else:
            changes.append(change)
    return replace(plan, changes=tuple(changes))


def _granted_at(snapshot: Snapshot, before: User | None, entry: str, now: float) -> float:
    """A stack that is deployed counts from its oldest service: the user can read those logs until it is removed."""
    earlier = inf if before is None else _access_since(before, entry)
    return min(now, earlier, _deployed_since(snapshot, entry))


def _access_since(user: User, stack: str) -> float:
    """A user from before these times were stored has had its scope at least since its last change."""
    covering = (entry for entry in _entries(user) if not user.spec.is_scoped or Scope((entry,)).has_stack(stack))
    return min((user.access_since.get(entry, user.updated_at) for entry in covering), default=inf)


def _entries(user: User) -> tuple[str, ...]:
    return user.spec.stacks or (_EVERYTHING,)


def _deployed_since(snapshot: Snapshot, stack: str) -> float:
    """The stack's record does not count: it can outlast the services, and so be older than the name's present user."""
    if not stack:
        return inf
    return min((service.created_at for service in snapshot.services_of_stack(stack)), default=inf)
