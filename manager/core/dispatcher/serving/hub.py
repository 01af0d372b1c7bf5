"""The leader's dispatcher: owns the agents' sessions, routes store commits to them, and collects their reports.

One store subscription serves every agent: an event wakes only the session of the node it concerns (assigner.py).
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.heartbeat_timing import RELEASE_SECONDS
from pyswarm.common.rpc.identity import Caller
from pyswarm.manager.core.dispatcher.assignments import (
    affects_assignments,
    changes_logins,
    changes_metadata_access,
    changes_stop_order,
    replaces_in_place,
)
from pyswarm.manager.core.dispatcher.floating_address import floating_assignments
from pyswarm.manager.core.dispatcher.networks.network_table import changes_data_path_roles
from pyswarm.manager.core.dispatcher.placement_pressure import PlacementPressure
from pyswarm.manager.core.dispatcher.prefetch import nodes_with_changed_prefetches
from pyswarm.manager.core.dispatcher.reports import withdrawal_reports
from pyswarm.manager.core.dispatcher.required_volumes import nodes_with_changed_requirements
from pyswarm.manager.core.dispatcher.serving.image_watch import ImageWatch
from pyswarm.manager.core.dispatcher.serving.messages import EncodedSpecs
from pyswarm.manager.core.dispatcher.serving.network_watch import NetworkWatch, WakeReason
from pyswarm.manager.core.dispatcher.serving.node_jobs import NodeJobs
from pyswarm.manager.core.dispatcher.serving.node_watch import NodeWatch
from pyswarm.manager.core.dispatcher.serving.report_writer import ReportWriter
from pyswarm.manager.core.dispatcher.serving.trust_sync import TrustSync
from pyswarm.manager.core.dispatcher.serving.wake_queue import WakeQueue
from pyswarm.manager.core.dispatcher.volume_jobs import nodes_with_changed_jobs
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.core.orchestrator.moves.drain import request_drain, tasks_left_on
from pyswarm.manager.core.orchestrator.moves.volume_moves import eviction_deadline, volumes_moving_off
from pyswarm.manager.core.volumes.cluster_users import cluster_volumes_on
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.transition import Event
from pyswarm.manager.store.writer import Writer
from pyswarm.manager.time_slices import in_batches
from pyswarm.proto.errors import PermissionDenied, removed_caller
from pyswarm.proto.model.networks import FloatingAssignment
from pyswarm.proto.model.objects import Cluster, ClusterImage, Node, Revision, Service, Task
from pyswarm.proto.model.reboots import Reboots
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.v1 import dispatcher_pb2 as pb

T = TypeVar("T")

EVENTS_PER_YIELD = 500
"""Events routed before yielding to the event loop."""

SMALL_CLUSTER_SESSIONS = 2
"""With at most this many sessions, a join or leave may change whether the cluster has a single node."""

CONCURRENT_ASSIGNERS_MAX = 8
"""How many sessions may compute their assignments at once. A commit may concern all nodes, and heartbeats must be
answered meanwhile.
"""

SESSIONS_NOTIFIED_PER_YIELD = 100
"""Sessions notified of a changed manager list before yielding to the event loop. Each then writes to its agent."""

ROTATION_NOTICES_PER_SECOND = 50
"""The rate at which sessions are notified of a new phase of a root rotation. Each agent then calls `SyncTrust`."""

SESSIONS_ENDED_PER_YIELD = 50
"""Sessions ended before yielding to the event loop, when leadership is lost."""

ASSIGNMENTS_PER_SECOND_MAX = 2_000
"""Assignment messages across all sessions, not counting each session's first. Tasks that are placed one by one on
thousands of nodes are thus batched by node.
"""

REPORTS_PER_SECOND_MAX = 1_000
"""Report requests across all nodes, not counting each node's first. When thousands of agents report at once, each sends
larger batches.
"""


class Dispatcher:
    """The dispatcher's state and loops, which exist only while this manager is the leader."""

    def __init__(
        self,
        *,
        store: Store,
        writer: Writer,
        clock: Clock,
        entropy: Entropy,
        hooks: Sequence[Hooks] = (),
        after_outage: bool = False,
    ) -> None:
        """`after_outage`: no manager was reachable before this one became leader."""
        self.nodes = NodeWatch(store=store, writer=writer, clock=clock, entropy=entropy, after_outage=after_outage)
        self.store = store
        self.reports = ReportWriter(store=store, writer=writer, clock=clock)
        self._writer = writer
        self._clock = clock
        self.networks = NetworkWatch(clock=clock, wake=self._wake)
        self.images = ImageWatch(store=store, writer=writer, clock=clock, wake=self._wake)
        self.trust = TrustSync(writer=writer, clock=clock)
        self.jobs = NodeJobs(hooks, wake=self._wake)
        self.on_usage: Callable[[str, bytes], None] = lambda _node_id, _sample: None
        """Receives the usage samples that come with heartbeats."""
        self._rotation_notices = WakeQueue(self._notify, per_second=ROTATION_NOTICES_PER_SECOND)
        self._assignment_listeners: dict[str, set[Callable[[WakeReason], None]]] = {}
        self._session_listeners: dict[str, set[Callable[[], None]]] = {}
        """By node: the callbacks that notify its sessions of a changed role or manager list."""
        self._must_notify_all = asyncio.Event()
        self.assigner_slots = asyncio.Semaphore(CONCURRENT_ASSIGNERS_MAX)
        self.specs = EncodedSpecs()
        self.floating: dict[str, FloatingAssignment] = {}
        """The assignments of the floating address, by node."""
        self._pressure = PlacementPressure()
        self._managers = _managers(store.view)

    @property
    def managers(self) -> tuple[pb.ManagerAddress, ...]:
        """The managers' addresses, cached because every session sends them."""
        return self._managers

    async def run(self, failure_log: FailureLog) -> None:
        """Run until cancelled, and then end every session.

        The sessions depend on what the vital loops hold in memory, so an error in one of those is raised.
        """
        loops = [
            *self.jobs.loops(),  # first, because a session needs them
            Loop("floating-address", lambda _: self._assign_floating_address()),
            Loop("dispatcher", lambda _: self.nodes.run(), is_vital=True),
            Loop("dispatcher", lambda _: self.reports.run(), is_vital=True),
            Loop("dispatcher", self._route, is_vital=True),
            Loop("dispatcher", lambda _: self._notify_all(), is_vital=True),
            Loop("dispatcher", lambda _: self.networks.run(), is_vital=True),
            Loop("images", lambda _: self.images.reassign_sources()),
            Loop("images", lambda _: self.images.reconcile_holders()),
        ]
        try:
            await run_loops(loops, failure_log)
        finally:
            try:
                async for node_id in in_batches(tuple(self._session_listeners), at_once=SESSIONS_ENDED_PER_YIELD):
                    self.nodes.end(node_id)
            finally:
                self.nodes.close()  # ends any remaining sessions, including those still being opened
                self.reports.close()
                self._rotation_notices.close()

    # -- routing commits to sessions

    async def _route(self, failures: LoopFailures) -> None:
        """Resync every session with a snapshot, then follow the commits. Raises Overrun if it falls behind."""
        snapshot, commits = self.store.view_and_watch()
        with commits:
            self._managers = _managers(snapshot)
            for node in snapshot.nodes():
                self.nodes.admitted(node)  # does nothing if the node watch already tracks the node
            self._must_notify_all.set()
            await self.networks.begin(snapshot, self.store.history())
            self._wake_all(WakeReason.TASKS)
            events = 0
            async for commit in commits:
                events += len(commit.events)
                if events >= EVENTS_PER_YIELD:
                    events = 0
                    await asyncio.sleep(0)
                self.networks.follow(commit)
                for event in commit.events:
                    self._route_event(event, commit.snapshot, failures)

    def _route_event(self, event: Event, snapshot: Snapshot, failures: LoopFailures) -> None:
        """Wake the sessions that an event concerns. Most events are about tasks, so those are handled first."""
        changed = event.object
        if isinstance(changed, Task):
            self._route_task(event, changed)
            return

        self._wake_for_volumes(event, snapshot, failures)
        if isinstance(changed, Service | Revision | Stack | ClusterImage | Node):
            self.images.recheck_holders()

        if isinstance(changed, Service):
            self._route_service(event, changed, snapshot)
        elif isinstance(changed, ClusterImage):
            self._route_image(event)
        elif isinstance(changed, Node):
            self._route_node(event, changed, snapshot)
        elif isinstance(changed, Reboots):
            self._route_reboots(event)
        elif isinstance(changed, Cluster):
            self._route_cluster(event)

    def _route_task(self, event: Event, task: Task) -> None:
        if affects_assignments(event):
            self._wake(task.node_id)

        had_prefetch = isinstance(event.old, Task) and event.old.prefetch is not None
        if had_prefetch or task.prefetch is not None:
            for node_id in sorted(nodes_with_changed_prefetches(event)):
                self._wake(node_id)

    def _route_service(self, event: Event, service: Service, snapshot: Snapshot) -> None:
        """These changes of a service alter its tasks' assignments without an event about the tasks."""
        checks = replaces_in_place, changes_logins, changes_metadata_access, changes_stop_order
        if any(changes(event) for changes in checks):
            for task in snapshot.tasks_of_service(service.id):
                self._wake(task.node_id)

    def _route_image(self, event: Event) -> None:
        """Wake the nodes that had to keep the image, and those that have to now."""
        for image in (event.old, event.object):
            if isinstance(image, ClusterImage):
                for node_id in image.keepers:
                    self._wake(node_id)

    def _route_node(self, event: Event, node: Node, snapshot: Snapshot) -> None:
        joins_or_leaves = event.action != "update"
        if joins_or_leaves and len(self._assignment_listeners) <= SMALL_CLUSTER_SESSIONS:
            self._wake_all(WakeReason.TASKS)  # a single node does not listen for image peers

        if event.action == "create":
            self.nodes.admitted(node)
        elif event.action == "delete":
            self.networks.release(self.networks.releases.forget(node.id))
            self.nodes.removed(node.id)

        self._wake(node.id, WakeReason.NETWORKS)
        if _role_fields(event.old) != _role_fields(node):
            self._notify(node.id)

        managers = _managers(snapshot)
        if managers != self._managers:
            self._managers = managers
            self._must_notify_all.set()

    def _route_reboots(self, event: Event) -> None:
        """Notify the node whose turn it was, and the one whose turn it is."""
        for reboots in (event.old, event.object):
            if isinstance(reboots, Reboots) and reboots.operation and reboots.operation.step:
                self._notify(reboots.operation.step.node_id)

    def _route_cluster(self, event: Event) -> None:
        if changes_logins(event) or _ticket_key(event.old) != _ticket_key(event.object):
            self._wake_all(WakeReason.TASKS)
        if changes_data_path_roles(event):
            self._wake_all(WakeReason.NETWORKS)
        if _trust_fields(event.old) != _trust_fields(event.object):
            self._rotation_notices.add(self._session_listeners.keys())

    def _wake_for_volumes(self, event: Event, snapshot: Snapshot, failures: LoopFailures) -> None:
        with failures.isolate(step=f"volumes of a {event.kind}"):
            required = sorted(nodes_with_changed_requirements(event, snapshot))
            for node_id in (*nodes_with_changed_jobs(event, snapshot), *required):
                self._wake(node_id)
            return

        # `isolate` has caught an error, so it is unknown which nodes the event concerns.
        self._wake_all(WakeReason.TASKS)

    async def _assign_floating_address(self) -> None:
        while True:
            snapshot = self.store.view
            previous, self.floating = self.floating, floating_assignments(snapshot)
            for node_id in sorted(previous.keys() | self.floating.keys()):
                if previous.get(node_id) != self.floating.get(node_id):
                    self._wake(node_id)
            is_used = snapshot.cluster is not None and snapshot.cluster.floating_address
            kinds: tuple[Kind, ...] = ("cluster", "node") if is_used else ("cluster",)
            await self.store.wait_for_change(snapshot.version, kinds)

    def _wake(self, node_id: str, cause: WakeReason = WakeReason.TASKS) -> None:
        for callback in self._assignment_listeners.get(node_id, ()):
            callback(cause)

    def _wake_all(self, cause: WakeReason) -> None:
        for node_id in self._assignment_listeners:
            self._wake(node_id, cause)

    def _notify(self, node_id: str) -> None:
        for callback in self._session_listeners.get(node_id, ()):
            callback()

    async def _notify_all(self) -> None:
        while True:
            await self._must_notify_all.wait()
            self._must_notify_all.clear()
            async for node_id in in_batches(tuple(self._session_listeners), at_once=SESSIONS_NOTIFIED_PER_YIELD):
                self._notify(node_id)

    def listen(self, node_id: str, callback: Callable[[WakeReason], None]) -> Callable[[], None]:
        """Call `callback` whenever the node's assignments may have changed; return a function that unsubscribes."""
        return _add_listener(self._assignment_listeners, node_id, callback)

    def listen_to_session_updates(self, node_id: str, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` when the managers, the roots or the node's role change; return a function to unsubscribe."""
        return _add_listener(self._session_listeners, node_id, callback)

    @property
    def assignment_interval_seconds(self) -> float:
        """The minimum interval between two assignment messages to the same node."""
        sessions = len(self._assignment_listeners)
        factor = self._pressure.factor(now=self._clock.monotonic(), sessions=sessions)
        return factor * sessions / ASSIGNMENTS_PER_SECOND_MAX

    @property
    def report_interval_seconds(self) -> float:
        """The minimum interval between the response to a report and the node's next report."""
        return max(len(self._assignment_listeners) / REPORTS_PER_SECOND_MAX, self.assignment_interval_seconds)

    def count_placement_message(self) -> None:
        """Count a message that assigns new tasks to a node. Many of them lengthen the intervals above."""
        self._pressure.count_message(now=self._clock.monotonic(), sessions=len(self._assignment_listeners))

    async def withdraw(self, node_id: str, session_id: str) -> None:
        """Take a node's tasks out of load balancing; return once other nodes have applied that, or on timeout.

        Raises SessionOver, and any error of the write.
        """
        self.nodes.check(node_id, session_id)
        await self.reports.write(withdrawal_reports(self.store.view, node_id))
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_SECONDS):
                await self.networks.until_applied(node_id, self.store.view)

    async def drain(self, node_id: str, seconds: float | None) -> pb.DrainResponse:
        """Drain a node at its own request and return the progress. Raises NotFound, and any error of the write."""
        now = self._clock.now()
        await self._writer.update(lambda snapshot: request_drain(snapshot, node_id, seconds=seconds, now=now))
        snapshot = self.store.view
        node = snapshot.node(node_id)
        moving = volumes_moving_off(snapshot, node_id)
        return pb.DrainResponse(
            tasks=tasks_left_on(snapshot, node_id),
            seconds_left=0.0 if node is None else eviction_deadline(snapshot, node) - now,
            volumes=sorted({*cluster_volumes_on(snapshot, node_id), *moving}),
            is_moving_volumes=bool(moving),
        )

    def count_heartbeat(self, caller: Caller, session_id: str) -> None:
        """Count a message on a stream as a heartbeat of its node.

        Raises SessionOver, and PermissionDenied for a caller whose stream is still open but who would no longer be
        admitted.
        """
        if self._clock.now() > caller.expires_at:
            raise PermissionDenied(
                f"the certificate of node {caller.node_id} has expired", remedy="Renew it, or join the node again."
            )
        if self.store.view.node(caller.node_id) is None:
            raise removed_caller(caller.node_id)
        self.nodes.beat(caller.node_id, session_id)


def _managers(snapshot: Snapshot) -> tuple[pb.ManagerAddress, ...]:
    return tuple(
        pb.ManagerAddress(node_id=node.id, addr=node.manager_status.addr)
        for node in snapshot.managers()
        if node.manager_status is not None
    )


def _role_fields(node: object) -> tuple[object, ...]:
    """Return the fields of a node that its sessions send to it."""
    return (node.role, node.promotions) if isinstance(node, Node) else ()


def _trust_fields(cluster: object) -> tuple[str, ...]:
    """Return what a root rotation changes for nodes: the trusted roots and the one that signs."""
    return (cluster.root_ca.bundle_pem, cluster.root_ca.certificate_pem) if isinstance(cluster, Cluster) else ()


def _ticket_key(cluster: object) -> str:
    return cluster.root_ca.ticket_key_pem if isinstance(cluster, Cluster) else ""


def _add_listener(registry: dict[str, set[T]], node_id: str, listener: T) -> Callable[[], None]:
    """Add a listener for a node; return a function that removes it."""
    listeners = registry.setdefault(node_id, set())
    listeners.add(listener)

    def stop() -> None:
        listeners.discard(listener)
        if not listeners and registry.get(node_id) is listeners:
            del registry[node_id]

    return stop
