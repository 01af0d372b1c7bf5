"""Create the audit records for the writes and refusals of the call being served.

The writer commits the records of writes (store/writer.py); refusals go to this manager's own logs. Outside a call
nothing is recorded, so the managers' own loops leave no records.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

import msgspec

from pyswarm.common.audit_record import OK, REFUSED, ROOT, Actor, Operation, Origin, encode_records
from pyswarm.common.clock import Clock
from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.identity import CALLER_KEY, Caller, current_caller, host_of
from pyswarm.manager.api.audit.log import AuditLog, AuditLogs
from pyswarm.manager.api.audit.operations import action_of, describe_write, name_of_node, shorten
from pyswarm.manager.api.audit.refusal_limit import RefusalLimit
from pyswarm.manager.api.audit.requests import describe_request
from pyswarm.manager.store.apply import UNREADABLE, AuditPayload
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import RemovedUser, User

WINDOW_SECONDS: Final = 1.0

_NODE_TRAFFIC: Final = (
    "/pyswarm.v1.Dispatcher/",
    "/pyswarm.v1.VolumeReports/",
    "/pyswarm.v1.CA/",
    "/pyswarm.v1.Bootstrap/RenewExpiredCertificate",
    "/pyswarm.v1.ClusterImages/ConfirmClusterImage",
)
"""Methods whose writes are not audited: agents' reports and certificate renewals. All other writes are audited."""

_WRITE_STREAM: Final = "/pyswarm.v1.Control/Write"


@dataclass(slots=True)
class Call:
    """What the audit log knows of the call being served. interceptor.py creates it."""

    method: str
    metadata: Sequence[tuple[str, str | bytes]]
    has_write_record: bool = False
    recorded_refusal: SwarmError | None = None
    request: object = None
    """The stream message that is currently being served."""
    key_id: str = ""
    """The key that a caller without a certificate has signed its request with."""


current_call: Final[ContextVar[Call | None]] = ContextVar("audited_call", default=None)


def note_request(request: object) -> None:
    """Record which message of a stream is being served, so that a refusal can name its action and object."""
    if (call := current_call.get()) is not None:
        call.request = request


def note_key(key_id: str) -> None:
    """Record which key a caller without a certificate holds, so that a refusal can name its user."""
    if (call := current_call.get()) is not None:
        call.key_id = key_id


class Auditor:
    """Implements `manager.store.writer.WriteAuditor`. Used on the event loop."""

    def __init__(self, *, store: Store, logs: AuditLogs, clock: Clock, node_id: str) -> None:
        """`node_id` is the id of this manager's node."""
        self.logs = logs
        self._store = store
        self._clock = clock
        self._node_id = node_id
        # Each log has its own limit, so that anonymous callers cannot use up the limit of other callers.
        self._limits = {logs.local: RefusalLimit(), logs.anonymous: RefusalLimit()}

    def describe(self, snapshot: Snapshot, writes: Sequence[Sequence[Change]]) -> AuditPayload | None:
        call = current_call.get()
        if call is None or call.method.startswith(_NODE_TRAFFIC):
            return None
        # A worker writes only for its own containers.
        if current_caller().role is Role.WORKER:
            return None
        call.has_write_record = True
        action = _write_action(call.method)
        return self.records_of([describe_write(snapshot, changes, action) for changes in writes])

    def records_of(self, operations: Sequence[Operation]) -> AuditPayload:
        """Return the records for operations that the current caller was allowed to perform."""
        call = current_call.get()
        return self._payload(self._actor(current_caller(), call.method if call else ""), operations, OK)

    def on_write_refused(self, snapshot: Snapshot, changes: Sequence[Change], error: SwarmError) -> None:
        """Record a refused write. If it has no plan and was not streamed, the auth interceptor records it instead."""
        call = current_call.get()
        if call is not None and changes:
            self.on_operation_refused(describe_write(snapshot, changes, _write_action(call.method)), error)
        elif call is not None and call.method == _WRITE_STREAM:
            self.on_operation_refused(describe_request(snapshot, call.method, call.request), error)

    def on_operation_refused(self, operation: Operation, error: SwarmError) -> None:
        if (call := current_call.get()) is not None:
            call.recorded_refusal = error
            self.record_refusal(current_caller(), call.method, operation, error.message)

    def on_refused(self, caller: Caller | None, method: str, error: SwarmError, request: object) -> None:
        """Called by the auth interceptor for each refused call."""
        call, snapshot = current_call.get(), self._store.view
        if call is not None and call.recorded_refusal is error:
            return
        caller, operation = caller or Caller(), Operation(action_of(method))
        if caller.user_id or caller.node_id or caller.is_local:
            operation = describe_request(snapshot, method, call.request if call and request is None else request)
        elif call is not None and (user_id := _holder_of(snapshot, call.key_id)):
            caller = Caller(peer=_anonymous_source(snapshot, caller), user_id=user_id, key_id=call.key_id)
            operation = Operation(operation.action, _name_of_user(snapshot, user_id), user_id)
        self.record_refusal(caller, method, operation, error.message)

    def record_refusal(self, caller: Caller, method: str, operation: Operation, reason: str) -> None:
        """Record a refusal on this manager, or only count it if the caller has had too many."""
        actor = self._actor(caller, method)
        log = self.logs.local if actor.user else self.logs.anonymous
        limit = self._limits[log]
        if limit.is_idle:
            asyncio.get_running_loop().call_later(WINDOW_SECONDS, self._record_counts, log)
        if limit.admit(actor):
            # Leave out the additional objects, so that a caller cannot fill the log with large refusal records.
            brief = Operation(operation.action, operation.object, operation.id, operation.fields)
            log.append(self._payload(actor, [brief], REFUSED, reason=shorten(reason)))

    def _record_counts(self, log: AuditLog) -> None:
        for actor, count in self._limits[log].end_window():
            log.append(self._payload(actor, [Operation("refusals.count")], REFUSED, count=count))

    def _payload(
        self, actor: Actor, operations: Sequence[Operation], result: str, *, reason: str = "", count: int = 0
    ) -> AuditPayload:
        origin = Origin(
            actor.user,
            actor.source,
            actor.user_id,
            actor.key_id,
            actor.node_id,
            time=datetime.fromtimestamp(self._clock.now(), UTC),
            manager=name_of_node(self._store.view, self._node_id),
            result=result,
            reason=reason,
            count=count,
        )
        return AuditPayload(len(operations), encode_records(origin, operations))

    def _actor(self, caller: Caller, method: str) -> Actor:
        snapshot = self._store.view
        if caller.user_id:
            return Actor(_name_of_user(snapshot, caller.user_id), _address(caller.peer), caller.user_id, caller.key_id)
        if caller.is_local:
            node_id = caller.via_node_id or self._node_id
            return Actor(ROOT, name_of_node(snapshot, node_id), node_id=node_id)
        if not caller.node_id:
            return Actor(source=_anonymous_source(snapshot, caller))
        # With `--host`, root on another manager calls this one with a manager certificate.
        is_root = caller.role is Role.MANAGER and rule_of(method).local
        name = ROOT if is_root else f"node:{name_of_node(snapshot, caller.node_id)}"
        return Actor(name, _address(caller.peer), node_id=caller.node_id)


def _holder_of(snapshot: Snapshot, key_id: str) -> str:
    """Return the id of the user who has this key, or had it when removed; "" if there is none."""
    return min(snapshot.ids_by(User, "digest", key_id) or snapshot.ids_by(RemovedUser, "digest", key_id), default="")


def _name_of_user(snapshot: Snapshot, user_id: str) -> str:
    if (user := snapshot.find(User, user_id)) is not None:
        return user.spec.name
    removed = snapshot.find(RemovedUser, user_id)
    return f"user:{user_id}" if removed is None else removed.name


def _write_action(method: str) -> str:
    return "" if method == _WRITE_STREAM else action_of(method)


def _anonymous_source(snapshot: Snapshot, caller: Caller) -> str:
    """Return an anonymous caller's address. The bootstrap port cannot authenticate a manager that forwards a call, so
    the forwarded address is trusted only on a connection from a manager's own address.
    """
    source, call = _address(caller.peer), current_call.get()
    forwarded = dict(call.metadata).get(CALLER_KEY) if call is not None else None
    if isinstance(forwarded, bytes) and source in manager_hosts(snapshot):
        with suppress(*UNREADABLE):
            return _address(msgspec.msgpack.decode(forwarded, type=Caller).peer)
    return source


def manager_hosts(snapshot: Snapshot) -> set[str]:
    """Return the hosts from which managers connect. If one advertises a DNS name, its status has the IP address."""
    managers = [(node, node.manager_status) for node in snapshot.managers() if node.manager_status is not None]
    return {host for node, status in managers for host in (_address(status.addr), node.status.addr) if host}


@lru_cache(maxsize=64)
def _address(peer: str) -> str:
    return shorten(host_of(peer))
