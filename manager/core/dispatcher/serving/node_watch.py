"""Track node sessions on the leader, and mark nodes DOWN when their heartbeats time out.

The I/O side of `liveness.py` and `eviction.py` in the parent package: it reads the clock and writes their decisions.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from msgspec.structs import replace

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.heartbeat_timing import NEW_LEADER_SECONDS, STALL_CHECK_SECONDS, STALL_SECONDS, grace_seconds
from pyswarm.common.log import get_logger
from pyswarm.common.rules.silent_nodes import is_silent
from pyswarm.manager.core.dispatcher.conditions import Conditions
from pyswarm.manager.core.dispatcher.eviction import EvictionQueue, Hold, hold_for
from pyswarm.manager.core.dispatcher.liveness import Liveness
from pyswarm.manager.core.dispatcher.node_states import in_state
from pyswarm.manager.core.dispatcher.serving.clock_watch import ClockWatch
from pyswarm.manager.core.dispatcher.serving.identity_guard import IdentityGuard
from pyswarm.manager.core.dispatcher.serving.node_writer import NodeWriter
from pyswarm.manager.core.dispatcher.serving.outage import mark_unknown, probe_until_connected
from pyswarm.manager.core.dispatcher.serving.state_writer import StateWriter
from pyswarm.manager.core.orchestrator.reinstatement import reinstate_tasks
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import (
    FailedPrecondition,
    Unavailable,
    not_a_member,
)
from pyswarm.proto.model.objects import Node, NodeDescription
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import NodeState

log = get_logger(__name__)

REVIEW_SECONDS = 0.2
"""How often held evictions and heartbeat lateness are reviewed. Each review scans all nodes."""

WAIT_SECONDS_MIN = 0.001
"""Deadlines that are closer together are handled in one pass, and a rounding error cannot make the loop spin."""

CONCURRENT_OPENS_MAX = 64
"""Session registrations written concurrently. Others queue, and an agent that gives up meanwhile costs no write. A
leader that started thousands at once would finish none before the agents time out.
"""


class SessionOver(FailedPrecondition):
    """The session was replaced, or this manager lost leadership after it was opened."""

    remedy = "The agent opens a new session automatically."


class SessionEnd:
    """Signals that a session is over, through the same event on which a waiter gets the session's other updates."""

    def __init__(self) -> None:
        self.is_over = False
        self._waiting: set[asyncio.Event] = set()

    def subscribe(self, woken: asyncio.Event) -> Callable[[], None]:
        """Set `woken` when the session is over; return a function that unsubscribes."""
        self._waiting.add(woken)
        return lambda: self._waiting.discard(woken)

    def trigger(self) -> None:
        self.is_over = True
        for woken in self._waiting:
            woken.set()


class NodeWatch:
    """The leader's table of sessions, and the loop that marks timed-out nodes DOWN.

    Timeouts count only time in which this manager could have received heartbeats. While its event loop is stalled, by a
    long computation or because the process is not running, heartbeats wait unread, and no node must be marked DOWN for
    that. A manager that runs but is behind cannot see its queues, so the eviction policy infers them from the nodes.
    """

    def __init__(
        self, *, store: Store, writer: Writer, clock: Clock, entropy: Entropy, after_outage: bool = False
    ) -> None:
        """`after_outage`: no manager was reachable before this one became leader."""
        self._store = store
        self._writer = writer
        self._clock = clock
        self._entropy = entropy
        self._liveness = Liveness(self._configured_period())
        self.node_writer = NodeWriter(store=store, writer=writer, clock=clock)
        self.identities = IdentityGuard(store=store, node_writer=self.node_writer, clock=clock)
        self.clocks = ClockWatch(store=store, node_writer=self.node_writer, clock=clock)
        self._changed = asyncio.Event()
        self._writes: dict[asyncio.Timeout, None] = {}
        """The timeouts of session registrations that are being written. Ordered, so that simulations repeat."""
        self.is_closed = False
        self._openings = asyncio.Semaphore(CONCURRENT_OPENS_MAX)
        self._registrations: dict[str, tuple[str, float]] = {}
        """The node and the start of each registration that is not stored yet, by session."""
        self._ends: dict[str, SessionEnd] = {}
        self._states = StateWriter(store=store, writer=writer, clock=clock)
        self._evictions = EvictionQueue()
        self._review_at = -math.inf
        self._hold_reason = ""
        """The last hold reason that was logged."""
        self._after_outage = after_outage
        self._may_open = asyncio.Event()
        """Set once the nodes are stored as UNKNOWN after an outage. A live node must register after that write."""
        if not after_outage:
            self._may_open.set()

    @property
    def period_seconds(self) -> float:
        return self._liveness.period_seconds

    @property
    def reconnect_seconds(self) -> float:
        """How long a node that is alive may take to ask for a session, also after a change of leader."""
        return NEW_LEADER_SECONDS + grace_seconds(self.period_seconds)

    async def run(self) -> None:
        """Mark nodes DOWN as they time out; runs until cancelled."""
        alive = (NodeState.READY, NodeState.UNKNOWN)
        expected = {node.id: node for node in self._store.view.nodes() if node.status.state in alive}
        unheard = [
            node.id
            for node in expected.values()
            if self._after_outage or (node.status.state is NodeState.UNKNOWN and not is_silent(node))
        ]
        self._liveness.expect(expected, now=self._now(), after_outage=unheard)
        for node in expected.values():
            if node.status.is_restarting and node.id not in self._ends and not self._after_outage:
                self._liveness.pause(node.id, now=self._now())
        async with asyncio.TaskGroup() as group:
            if self._after_outage:
                group.create_task(self._probe_nodes(unheard), name="probe-nodes")
            # These run alongside timeout detection, which must also notice a stall during their writes.
            group.create_task(self._states.run(), name="node-state-writer")
            group.create_task(self.node_writer.run(), name="node-writer")
            group.create_task(self.identities.run(), name="identity-guard")
            await self._detect_timeouts()

    async def until_states_valid(self) -> None:
        """Wait until node states that were stored as READY before an outage have been reset to UNKNOWN."""
        await self._may_open.wait()

    async def _probe_nodes(self, node_ids: list[str]) -> None:
        def as_unknown(node: Node) -> Node:
            return self._in_state(node, NodeState.UNKNOWN, "no heartbeat since the managers recovered")

        await mark_unknown(node_ids, store=self._store, writer=self._writer, as_unknown=as_unknown)
        self._may_open.set()
        await probe_until_connected(node_ids, store=self._store)

    async def _detect_timeouts(self) -> None:
        while True:
            self._changed.clear()
            self._liveness.set_period(self._configured_period())
            deadline = self._liveness.next_deadline()
            wait = STALL_CHECK_SECONDS if deadline is None else min(deadline - self._now(), STALL_CHECK_SECONDS)
            if await self._wait_and_detect_stall(max(wait, WAIT_SECONDS_MIN)):
                continue  # first read what has arrived meanwhile
            now, was_holding = self._now(), bool(self._liveness.timed_out_at)
            expired = self._liveness.expired(now=now)
            if now >= self._review_at or (expired and not was_holding):
                self._review_at = now + REVIEW_SECONDS
                self._review(now)
            for node_id in expired:
                if node_id in self._liveness.timed_out_at:
                    self._states.set(node_id, NodeState.UNKNOWN)

    def _review(self, now: float) -> None:
        """Evict the timed-out nodes that the policy does not hold."""
        period_before = self.period_seconds
        self._liveness.update_delay(now=now, unanswered=self._registrations.values())
        if (period := self.period_seconds) > period_before:
            log.warning("heartbeats arrive late; lengthening the heartbeat period", seconds=round(period, 1))
        hold, timed_out_at = Hold(), self._liveness.timed_out_at
        if timed_out_at:
            hold = hold_for(self._liveness.health(now=now))
            for node_id in self._evictions.take(
                timed_out_at,
                hold,
                now=now,
                uncommitted=self._states.uncommitted_evictions,
                live_managers=self.clocks.live_managers,
            ):
                self._evict(node_id)
        # A hold lingers after its cause, so its end is logged only when no node is left waiting.
        if hold.seconds or not timed_out_at:
            self._log_hold(hold)

    def _log_hold(self, hold: Hold) -> None:
        if hold.reason == self._hold_reason:
            return
        self._hold_reason, timed_out = hold.reason, len(self._liveness.timed_out_at)
        if hold.seconds == math.inf:
            log.warning("evictions are stopped", reason=hold.reason, timed_out=timed_out)
        elif hold.seconds:
            log.warning("evictions are held", reason=hold.reason, timed_out=timed_out, seconds=round(hold.seconds))
        else:
            log.info("evictions are no longer held")

    def _evict(self, node_id: str) -> None:
        self._liveness.forget(node_id)
        self.end(node_id)
        if self.identities.release(node_id):
            # Another machine is waiting for the session: this node after a reboot or a move. Give it time to connect.
            self._liveness.expect([node_id], now=self._now())
        elif self.clocks.may_be_locked_out(node_id):
            log.warning(
                "node not marked down: clock skew or an expired certificate blocks its heartbeats", node=node_id
            )
            self._liveness.expect([node_id], now=self._now())
        else:
            log.warning("node is down: no heartbeat", node=node_id)
            self._states.set(node_id, NodeState.DOWN)

    def _configured_period(self) -> float:
        cluster = self._store.view.cluster
        return (cluster.spec if cluster is not None else ClusterSpec()).heartbeat_period_seconds

    def _now(self) -> float:
        return self._clock.monotonic() - self._liveness.stalled_seconds

    async def _wait_and_detect_stall(self, seconds: float) -> bool:
        """Wait for `seconds` or until something changes; return whether the event loop stalled meanwhile."""
        time = asyncio.get_running_loop().time
        due = time() + seconds
        try:
            async with asyncio.timeout_at(due):
                await self._changed.wait()
        except TimeoutError:
            pass
        late = time() - due
        if late > STALL_SECONDS:
            self._liveness.note_stall(late, now=self._now() - late)
        return late > STALL_SECONDS

    async def register(
        self,
        node_id: str,
        description: NodeDescription,
        addr: str,
        *,
        conditions: Conditions = (),
        keeps_problems: bool = False,
    ) -> tuple[str, SessionEnd]:
        """Open a session: the node is READY and has its conditions and its reinstated tasks, in one write.

        `keeps_problems`: the same agent process resumes, and will report its network problems again.
        Returns the session's id and its end signal. Raises NotFound for a node outside the cluster.
        """
        if self._store.view.node(node_id) is None:
            raise not_a_member(node_id)
        session_id = self._entropy.new_id()
        self.end(node_id)
        self._states.cancel(node_id)
        end = self._ends[node_id] = SessionEnd()
        started_at = self._now()
        self._liveness.register(node_id, session_id, now=started_at)
        self._changed.set()
        self.node_writer.opened(node_id, conditions)
        self._registrations[session_id] = node_id, started_at
        try:
            await self._may_open.wait()
            async with self._openings, self._while_leading():
                await self._set_state(
                    node_id, NodeState.READY, "", description=description, addr=addr, keeps_problems=keeps_problems
                )
        finally:
            del self._registrations[session_id]
        # The agent's period begins only with the response.
        self._liveness.mark_alive(node_id, now=self._now())
        self._liveness.note_delay(node_id, self._now() - started_at, now=self._now())
        self.node_writer.mark_dirty(node_id)  # the format or a condition may have changed during the write
        log.info("session opened", node=node_id, session=session_id, addr=addr)
        return session_id, end

    @asynccontextmanager
    async def _while_leading(self) -> AsyncIterator[None]:
        """Abandon a write, and raise Unavailable, when this manager loses leadership.

        The writer would propose it again in a later term, when another leader may have reassigned the node's number.
        """
        if self.is_closed:
            raise Unavailable("leadership was lost")
        try:
            async with asyncio.timeout(None) as limit:
                self._writes[limit] = None
                try:
                    yield
                finally:
                    self._writes.pop(limit, None)
        except TimeoutError as error:
            raise Unavailable("leadership was lost") from error

    def admitted(self, node: Node) -> None:
        """Expect a node's first session, so that a node that never connects becomes DOWN and can be removed."""
        stored = self._store.view.node(node.id)
        if stored is not None and stored.status.state is NodeState.UNKNOWN:
            self._liveness.admit(node.id, now=self._now())

    def removed(self, node_id: str) -> None:
        """Forget what is known of a node that was removed from the cluster."""
        if node_id in self._liveness.timed_out_at:
            self._liveness.forget(node_id)
            self.end(node_id)
        self.node_writer.removed(node_id)
        self.identities.removed(node_id)
        self.clocks.removed(node_id)

    def note_waiting(self, node_id: str) -> None:
        """Count a node that is waiting for its session to open as alive."""
        self._liveness.mark_alive(node_id, now=self._now())

    def beat(self, node_id: str, session_id: str) -> None:
        """Count a heartbeat. Raises SessionOver."""
        node = self._store.view.node(node_id)
        # The node came back while it was being marked DOWN. It must open a new session, which marks it READY.
        is_down = node is not None and node.status.state is NodeState.DOWN
        has_timed_out = node_id in self._liveness.timed_out_at
        if is_down or not self._liveness.beat(node_id, session_id, now=self._now()):
            raise SessionOver(f"session {session_id} of node {node_id} has ended")
        if has_timed_out or (node is not None and is_silent(node)):
            self._states.set(node_id, NodeState.READY)

    def check(self, node_id: str, session_id: str) -> None:
        """Raise SessionOver unless this is the node's present session."""
        # A node that a new leader still expects has the empty session id, and so has a machine that was refused.
        if not session_id or not self._liveness.is_current(node_id, session_id):
            raise SessionOver(f"session {session_id} of node {node_id} has ended")

    async def leave(self, node_id: str, session_id: str, *, has_left: bool = False) -> None:
        """Handle a node's graceful disconnect: DISCONNECTED at once, or DOWN if it has left the cluster."""
        self.check(node_id, session_id)
        self._liveness.forget(node_id)
        self._states.cancel(node_id)
        self.identities.release(node_id)
        self.end(node_id)
        if has_left:
            await self._writer.update(partial(self._plan_leave, node_id), attempts=20)
        else:
            await self._set_state(node_id, NodeState.DISCONNECTED, "the node disconnected gracefully")

    def _plan_leave(self, node_id: str, snapshot: Snapshot) -> Plan:
        node = snapshot.node(node_id)
        if node is None:
            return Plan()
        left = self._in_state(node, NodeState.DOWN, "the node has left the cluster")
        left = replace(left, status=replace(left.status, has_left=True, conditions=()))
        return Plan((Update(left),), why="the node reported that it has left")

    async def pause(self, node_id: str, session_id: str) -> None:
        """Wait longer for a node whose agent is restarting while its tasks keep running. Raises SessionOver."""
        self.check(node_id, session_id)
        self._liveness.pause(node_id, now=self._now())
        self.identities.note_restart(node_id)
        await self._writer.update(partial(self._plan_restart, node_id, session_id), attempts=20)

    def _plan_restart(self, node_id: str, session_id: str, snapshot: Snapshot) -> Plan:
        """Store a manager's restart announcement, so that the next leader also grants the longer grace period."""
        node = snapshot.node(node_id)
        if node is None or node.manager_status is None:
            return Plan()
        if not self._liveness.is_current(node_id, session_id):
            return Plan()
        restarting = replace(node, status=replace(node.status, is_restarting=True))
        return Plan((Update(restarting),), why="the node announced a restart")

    def close(self) -> None:
        """End all sessions, because this manager is no longer the leader."""
        self.is_closed = True
        while self._writes:
            self._writes.popitem()[0].reschedule(0.0)
        for node_id in list(self._ends):
            self.end(node_id)

    def end(self, node_id: str) -> None:
        """End the node's session, if it has one."""
        self.node_writer.ended(node_id)
        self.clocks.ended(node_id)
        end = self._ends.pop(node_id, None)
        if end is not None:
            end.trigger()

    async def _set_state(
        self,
        node_id: str,
        state: NodeState,
        message: str,
        *,
        description: NodeDescription | None = None,
        addr: str = "",
        keeps_problems: bool = False,
    ) -> None:
        def change(snapshot: Snapshot) -> Plan:
            node = snapshot.node(node_id)
            if node is None:
                return Plan()
            changed = self._in_state(node, state, message)
            status = replace(changed.status, addr=addr or node.status.addr)
            if keeps_problems:
                status = replace(status, network_troubles=node.status.network_troubles)
            changed = replace(changed, status=status)
            if description is not None:
                changed = self.node_writer.with_description(snapshot, changed, description)
            # The node comes last: on its event, the scheduler counts the node's tasks afresh.
            changes = () if changed == node else (*reinstate_tasks(snapshot, changed), Update(changed))
            return Plan(changes, why=message or "the node opened a session")

        await self._writer.update(change, attempts=20)

    def _in_state(self, node: Node, state: NodeState, message: str) -> Node:
        return in_state(node, state, message, now=self._clock.now())
