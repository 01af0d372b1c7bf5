"""Keep a node's session with the machine that has it, and refuse machines that run a copy of its disk.

manager/core/dispatcher/duplicates.py decides. This module does the waiting, and maintains the DuplicateIdentity
condition.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import grpc
import grpc.aio

from pyswarm.common.clock import Clock
from pyswarm.common.heartbeat_timing import DUPLICATE_BACKOFF
from pyswarm.common.log import get_logger
from pyswarm.common.node.instance import DUPLICATE_REMEDY
from pyswarm.common.rpc.identity import Caller, current_caller, host_of
from pyswarm.common.rules.silent_nodes import is_silent
from pyswarm.manager.core.ca.renewal import certified_node
from pyswarm.manager.core.dispatcher.duplicates import (
    Machine,
    SessionClaim,
    SessionHolder,
    Verdict,
    decide_claim,
    has_answered_since,
    machine_of,
)
from pyswarm.manager.core.dispatcher.serving.node_writer import NodeWriter
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import PermissionDenied, Unavailable
from pyswarm.proto.model.conditions import DUPLICATE_IDENTITY, NodeCondition
from pyswarm.proto.model.objects import Node

log = get_logger(__name__)

FORGET_SECONDS: Final = 3 * DUPLICATE_BACKOFF.cap_seconds
"""A duplicate that has not retried for this long is considered gone."""


DUPLICATES_MAX: Final = 64
"""How many addresses of duplicates are remembered for one node."""

LISTED_SOURCES_MAX: Final = 3


class DuplicateIdentity(PermissionDenied):
    """Another machine is alive as this node."""

    remedy = DUPLICATE_REMEDY


class IdentityGuard:
    """Admits one machine per node. Exists only while this manager is the leader."""

    def __init__(self, *, store: Store, node_writer: NodeWriter, clock: Clock) -> None:
        self._store = store
        self._node_writer = node_writer
        self._clock = clock
        self._holders: dict[str, SessionHolder] = {}
        self._waiting: dict[str, dict[Machine, asyncio.Event]] = {}
        """By node: the waiting claims, each with the event that wakes it."""
        self._duplicates: dict[str, dict[str, float]] = {}
        """By node and source address: when a refused machine is forgotten, on the monotonic clock."""
        self._has_duplicates = asyncio.Event()

    async def run(self) -> None:
        """Clear the condition of nodes whose duplicates are gone. Runs until cancelled."""
        for node in self._store.view.nodes():
            if any(condition.type == DUPLICATE_IDENTITY for condition in node.status.conditions):
                # An earlier leader found this duplicate, so its address is unknown.
                self._duplicates.setdefault(node.id, {"": self._clock.monotonic() + FORGET_SECONDS})
        while True:
            if not self._duplicates:
                self._has_duplicates.clear()
                await self._has_duplicates.wait()
            await asyncio.sleep(1.0)
            now = self._clock.monotonic()
            for node_id, duplicates in list(self._duplicates.items()):
                for source in [source for source, forget_at in duplicates.items() if forget_at <= now]:
                    self._forget_duplicate(node_id, source)

    async def admit(
        self, node_id: str, claim: SessionClaim, *, timeout_seconds: float, on_wait: Callable[[], None]
    ) -> SessionHolder:
        """Return the node's new holder once `claim` may have the session. `on_wait` is called if that takes time.

        Raises:
            DuplicateIdentity: another machine has the session.
            NotFound: the node is not part of the cluster.
            Unavailable: the same machine has asked again.
        """
        verdict = self._decide(node_id, claim)
        if verdict is Verdict.WAIT:
            on_wait()
            verdict = await self._wait_for_verdict(node_id, claim, timeout_seconds)
        if verdict is Verdict.REFUSE:
            self._note_duplicate(node_id, claim.machine)
            raise self._refusal(node_id)
        # A copy may have taken the original's place. The condition would tell it to leave the cluster.
        self._forget_duplicate(node_id, claim.machine.source)
        holder = self._holders[node_id] = SessionHolder(claim.machine, is_connected=True)
        self.wake(node_id)
        return holder

    async def _wait_for_verdict(self, node_id: str, claim: SessionClaim, timeout_seconds: float) -> Verdict:
        time = asyncio.get_running_loop().time
        self.wake(node_id)  # so that an earlier claim of this machine sees that it was replaced
        waiting, woken = self._waiting.setdefault(node_id, {}), asyncio.Event()
        waiting[claim.machine] = woken
        watched, counters = None, (0, 0)
        last_heard, deadline, is_overdue = None, 0.0, False
        try:
            while waiting.get(claim.machine) is woken:
                holder = self._holder(certified_node(self._store.view, node_id))
                if holder is not watched:
                    watched, counters = holder, (holder.heartbeats, holder.reports)
                if (heard := (holder, holder.heartbeats, holder.reports)) != last_heard:
                    # Any activity extends the wait: under load, a live holder may reconnect too often to prove itself.
                    last_heard, deadline, is_overdue = heard, time() + timeout_seconds, False
                has_answered = has_answered_since(holder, *counters)
                verdict = self._decide(node_id, claim, has_answered=has_answered, is_overdue=is_overdue)
                if verdict is not Verdict.WAIT:
                    return verdict
                woken.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(None if is_overdue else deadline) as timeout:
                        await woken.wait()
                is_overdue = is_overdue or timeout.expired()
            raise Unavailable("superseded by a newer session request from the agent")
        finally:
            if waiting.get(claim.machine) is woken:
                del waiting[claim.machine]
                if not waiting:
                    del self._waiting[node_id]

    def _decide(
        self, node_id: str, claim: SessionClaim, *, has_answered: bool = False, is_overdue: bool = False
    ) -> Verdict:
        node = certified_node(self._store.view, node_id)
        down_seconds = self._clock.now() - node.status.changed_at if is_lost(node) else 0.0
        # While the managers may be overloaded, a silent holder may still be alive. Its eviction releases the session.
        # That does not apply to one that this leader has never heard: if all nodes have moved, none would be evicted.
        holder = self._holder(node)
        is_overdue = is_overdue and not (is_silent(node) and holder.session_id)
        return decide_claim(claim, holder, has_answered=has_answered, is_overdue=is_overdue, down_seconds=down_seconds)

    def _holder(self, node: Node) -> SessionHolder:
        """Until a node has had a session with this leader, its holder is the machine that the store describes."""
        if node.id not in self._holders:
            self._holders[node.id] = SessionHolder(machine_of(node.description), is_gone=is_lost(node))
        return self._holders[node.id]

    # -- what happens to holders

    def wake(self, node_id: str) -> None:
        """Re-evaluate a node's waiting claims, because its holder has changed."""
        if node_id in self._waiting:
            for woken in self._waiting[node_id].values():
                woken.set()

    def note_restart(self, node_id: str) -> None:
        """The holder has announced a restart of its worker."""
        if (holder := self._holders.get(node_id)) is not None:
            holder.is_restarting = True

    def release(self, node_id: str) -> bool:
        """The holder has left or timed out. Return whether another machine waits to take its place."""
        if (node := self._store.view.node(node_id)) is not None:
            self._holder(node).is_gone = True
        self.wake(node_id)
        return node_id in self._waiting

    def removed(self, node_id: str) -> None:
        self._holders.pop(node_id, None)
        self._duplicates.pop(node_id, None)
        self.wake(node_id)

    # -- duplicates

    def check_caller(self, caller: Caller) -> None:
        """Refuse a call from a machine that is, or may turn out to be, a copy of the node whose certificate it has.

        Raises DuplicateIdentity or Unavailable.
        """
        node_id = caller.node_id
        if node_id not in self._duplicates and node_id not in self._waiting:
            return
        source, holder = source_of(caller), self._holders.get(node_id)
        if holder is not None and holder.machine.source == source:
            return
        if source in self._duplicates.get(node_id, ()):
            raise self._refusal(node_id)
        if any(machine.source == source for machine in self._waiting.get(node_id, ())):
            raise Unavailable(
                f"another machine may still be running as node {node_id}", remedy="Try again in a few seconds."
            )

    def _refusal(self, node_id: str) -> DuplicateIdentity:
        node = certified_node(self._store.view, node_id)
        original = self._holder(node).machine
        address = original.source or original.data_path_address or node.status.addr or "another address"
        return DuplicateIdentity(
            f"duplicate node identity: this machine runs a copy of the disk of node {node_id}, "
            f"which is {original.hostname or 'the machine'} at {address}"
        )

    def _note_duplicate(self, node_id: str, machine: Machine) -> None:
        duplicates = self._duplicates.setdefault(node_id, {})
        is_new = machine.source not in duplicates
        if is_new and len(duplicates) >= DUPLICATES_MAX:
            return
        duplicates[machine.source] = self._clock.monotonic() + FORGET_SECONDS
        self._has_duplicates.set()
        if is_new:
            log.warning("refused a machine with a duplicate node identity", node=node_id, source=machine.source)
            self._update_condition(node_id)

    def _forget_duplicate(self, node_id: str, source: str) -> None:
        if self._duplicates.get(node_id, {}).pop(source, None) is not None:
            self._update_condition(node_id)

    def _update_condition(self, node_id: str) -> None:
        condition = None
        if duplicates := self._duplicates[node_id]:
            sources = ", ".join(sorted(filter(None, duplicates))[:LISTED_SOURCES_MAX]) or "another address"
            message = f"a machine at {sources} runs a copy of this node's disk and is refused"
            condition = NodeCondition(DUPLICATE_IDENTITY, message, DUPLICATE_REMEDY)
        else:
            del self._duplicates[node_id]
        self._node_writer.observe_condition(node_id, DUPLICATE_IDENTITY, condition)


class DuplicateFilter(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """Refuses the unary calls of duplicates, which could drain the original, renew its certificate or disconnect its
    containers. Goes after the forwarder, so that it acts on the leader. Streams are opened only within a session."""

    def __init__(self, guard: Callable[[], IdentityGuard | None]) -> None:
        self._guard = guard
        self._wrapped: dict[str, tuple[Any, Any]] = {}

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or handler.unary_unary is None:
            return handler
        original, wrapped = self._wrapped.get(details.method, (None, None))
        if original is not handler:
            wrapped = self._filtered(handler)
            self._wrapped[details.method] = (handler, wrapped)
        return wrapped

    def _filtered(self, handler: Any) -> Any:
        async def behaviour(request: Any, context: Any) -> Any:
            if (guard := self._guard()) is not None:
                guard.check_caller(current_caller())
            return await handler.unary_unary(request, context)

        return grpc.unary_unary_rpc_method_handler(behaviour, handler.request_deserializer, handler.response_serializer)


def source_of(caller: Caller) -> str:
    """Return the address that a call comes from. A dual-stack listener sees IPv4 peers as IPv4-mapped."""
    return host_of(caller.peer).removeprefix("::ffff:")
