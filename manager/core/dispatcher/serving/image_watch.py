"""Send image assignments to nodes: which images to retain, from which peers to fetch them, and with which ticket.

All of this is in the leader's memory, and the next leader recomputes it. A node that still has to fetch an image is
rechecked every few seconds: either it has the image by then and becomes a source, or it gets new sources and a new
ticket.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from pyswarm.common.clock import Clock
from pyswarm.manager.core.ca.tickets import public_ticket_key, sign_ticket
from pyswarm.manager.core.dispatcher.assignments import AssignedTask, Dependency
from pyswarm.manager.core.dispatcher.image_needs import ImageNeed, NodeImageState, image_needs, is_digest
from pyswarm.manager.core.dispatcher.image_sources import SOURCES_MAX, SourceTree
from pyswarm.manager.core.leader.steps import log_decision
from pyswarm.manager.core.operations.cluster_images import is_up, may_be_in_registry, reconcile_images
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.v1 import layers_pb2 as pb

REASSIGN_SECONDS = 10.0
HOLDERS_RECHECK_SECONDS = 60.0
"""The longest wait for a wall-clock time, because timers do not notice when the clock is set."""

HOLDERS_INTERVAL_SECONDS = 0.5
"""The minimum interval between two checks of the image holders: thousands of nodes may come and go at once."""


@dataclass(slots=True, eq=False)
class ImageSession:
    """A node's session. `port` is where the node serves images to peers, or 0 if it does not."""

    node_id: str
    port: int
    architecture: str
    sent: dict[str, tuple[ImageNeed, bool]] = field(default_factory=dict)
    """By image: the need, and whether peers may fetch the image from the node."""
    is_due: bool = False
    ticket_key: bytes = b""
    """The ticket key that the node was last sent."""


class ImageWatch:
    def __init__(self, *, store: Store, writer: Writer, clock: Clock, wake: Callable[[str], None]) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._wake = wake
        self._sessions: dict[str, ImageSession] = {}
        self.backup_source: pb.ImageSource | None = None
        """Where this manager serves the images in the backup targets."""
        self.images_in_backup: Collection[str] = ()
        """The ids of the images that running backups need. The backups update this collection in place."""
        self._trees: dict[tuple[str, str], SourceTree] = {}
        self._fetching: set[ImageSession] = set()
        self._has_fetching = asyncio.Event()
        self._holders_dirty = asyncio.Event()

    @property
    def serving(self) -> list[str]:
        return [session.node_id for session in self._sessions.values() if session.port]

    @property
    def not_serving(self) -> set[str]:
        """The connected nodes from which others cannot fetch images."""
        return {session.node_id for session in self._sessions.values() if not session.port}

    def assignment_of(self, image: ClusterImage, node_id: str) -> pb.AssignedImage:
        """Return what a node needs to fetch a cluster image once, without retaining it."""
        snapshot = self._store.view
        assignment = pb.AssignedImage(
            id=image.digest, reference=image.id, is_of_cluster=True, is_private=bool(image.stack)
        )
        holders = [id for id in image.holders if id != node_id and is_up(snapshot.node(id))]
        self._add_access(assignment, snapshot, node_id, dict.fromkeys(holders, True))
        return assignment

    def recheck_holders(self) -> None:
        if self._store.view.count("image"):
            self._holders_dirty.set()

    # -- sessions

    def opened(self, node_id: str, port: int) -> ImageSession:
        if (previous := self._sessions.get(node_id)) is not None:
            self.closed(previous)
        node = self._store.view.node(node_id)
        is_reachable = node is not None and bool(node.status.addr) and 0 < port < 1 << 16
        architecture = node.description.platform.architecture if node is not None else ""
        self._sessions[node_id] = session = ImageSession(node_id, port if is_reachable else 0, architecture)
        self.recheck_holders()
        return session

    def closed(self, session: ImageSession) -> None:
        if self._sessions.get(session.node_id) is session:
            del self._sessions[session.node_id]
            self._fetching.discard(session)
            for key in session.sent:
                self._leave(session, key)

    def next_update(
        self, session: ImageSession, snapshot: Snapshot, tasks: Iterable[AssignedTask]
    ) -> tuple[list[Dependency], list[tuple[str, str]]]:
        """Return the image assignments to send to a node and those to withdraw; record them as sent."""
        if self._sessions.get(session.node_id) is not session:
            return [], []
        needs = image_needs(snapshot, session.node_id, tasks)
        is_shared = bool(session.port) and snapshot.count("node") > 1
        is_due, session.is_due = session.is_due, False
        ticket_key = public_ticket_key(snapshot.cluster.root_ca.ticket_key_pem) if snapshot.cluster else b""
        has_key, session.ticket_key = session.ticket_key == ticket_key, ticket_key
        updates, previous, session.sent = [], session.sent, {}
        for key, need in sorted(needs.items()):
            is_served = is_shared and is_digest(key) and need.presence is not NodeImageState.UNKNOWN
            current = session.sent[key] = (need, is_served)
            must_fetch = need.presence is NodeImageState.NEEDED and is_digest(key)
            must_fetch = must_fetch and (snapshot.count("node") > 1 or need.is_cluster_only)
            if has_key and current == previous.get(key) and not (is_due and must_fetch):
                continue
            if must_fetch:
                updates.append(self._with_sources(session, snapshot, key, _message(key, *current)))
                continue
            if is_served:
                self._tree(session, key).add_holder(session.node_id, serves=True)
            else:
                self._leave(session, key)
            # Skip the update if the only change is that the node has finished fetching the image.
            if not has_key or key not in previous or _sent_fields(*previous[key]) != _sent_fields(*current):
                updates.append(_message(key, *current))
        for update in updates:
            if update.may_be_asked_for:
                update.ticket_key = ticket_key
        removed = sorted(previous.keys() - needs.keys())
        for key in removed:
            self._leave(session, key)
        return [Dependency("image", u.id, u.SerializeToString()) for u in updates], [("image", key) for key in removed]

    def _with_sources(
        self, session: ImageSession, snapshot: Snapshot, digest: str, assignment: pb.AssignedImage
    ) -> pb.AssignedImage:
        tree = self._tree(session, digest)
        assigned = tree.assign_sources(session.node_id, serves=bool(session.port))
        cluster_images = snapshot.found_by(ClusterImage, "digest", digest)
        holders = [
            id for image in cluster_images for id in image.holders if id != session.node_id and is_up(snapshot.node(id))
        ]
        # Always include one image holder: there may be no registry to fall back on.
        source_ids = (*assigned[: SOURCES_MAX - 1], *holders, *assigned)
        sources = {id: id in holders or not tree.has_it(id) for id in source_ids}
        self._add_access(assignment, snapshot, session.node_id, sources)
        assignment.size_bytes = max((image.size_bytes for image in cluster_images), default=0)
        assignment.is_private = bool(cluster_images) and all(image.stack for image in cluster_images)
        assignment.may_be_pulled = assignment.is_of_cluster and may_be_in_registry(cluster_images)
        self._fetching.add(session)
        self._has_fetching.set()
        return assignment

    def _add_access(
        self, assignment: pb.AssignedImage, snapshot: Snapshot, reader_id: str, sources: Mapping[str, bool]
    ) -> None:
        """Add a ticket and the first sources that serve images. `sources` maps node ids to `ImageSource.is_new`."""
        for node_id, is_new in sources.items():
            node, source = snapshot.node(node_id), self._sessions.get(node_id)
            if node is not None and source is not None and source.port and len(assignment.sources) < SOURCES_MAX:
                name = node.description.hostname or node_id
                assignment.sources.add(
                    node_id=node_id, name=name, host=node.status.addr, port=source.port, is_new=is_new
                )
        images = snapshot.found_by(ClusterImage, "digest", assignment.id)
        holders = {id for image in images for id in image.holders if id != reader_id and snapshot.node(id) is not None}
        assignment.has_no_holder = bool(images) and not holders
        has_holder = any(id in self._sessions and is_up(snapshot.node(id)) for id in holders)
        if images and not has_holder and self.backup_source is not None and snapshot.count("target"):
            assignment.sources.append(self.backup_source)
        assert snapshot.cluster is not None, "a node implies a cluster"
        ticket = sign_ticket(snapshot.cluster.root_ca, assignment.id, reader_id, now=self._clock.now())
        assignment.ticket.CopyFrom(ticket)

    def _tree(self, session: ImageSession, digest: str) -> SourceTree:
        key = digest, session.architecture
        if key not in self._trees:
            self._trees[key] = SourceTree()
        return self._trees[key]

    def _leave(self, session: ImageSession, digest: str) -> None:
        tree = self._trees.get((digest, session.architecture))
        if tree is not None:
            tree.leave(session.node_id)
            if not tree:
                del self._trees[digest, session.architecture]

    async def reassign_sources(self) -> None:
        while True:
            await self._has_fetching.wait()
            await asyncio.sleep(REASSIGN_SECONDS)
            self._has_fetching.clear()
            sessions, self._fetching = self._fetching, set()
            for session in sorted(sessions, key=lambda s: s.node_id):
                session.is_due = True
                self._wake(session.node_id)

    # -- image holders

    async def reconcile_holders(self) -> None:
        wait: float | None = None
        self.recheck_holders()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await self._holders_dirty.wait()
            self._holders_dirty.clear()
            now = self._clock.now()
            plan = reconcile_images(self._store.view, self.serving, now=now, in_backup=self.images_in_backup)
            wait = None if plan.recheck_at is None else min(plan.recheck_at - now, HOLDERS_RECHECK_SECONDS)
            if plan.changes:
                await self._writer.write_batch(plan.changes)
                log_decision(plan, subject="image holders")
            await asyncio.sleep(HOLDERS_INTERVAL_SECONDS)


def _sent_fields(need: ImageNeed, is_served: bool) -> tuple[object, ...]:
    return need.reference, need.why, need.is_confirmed, need.is_cluster_only, is_served


def _message(key: str, need: ImageNeed, is_served: bool) -> pb.AssignedImage:
    return pb.AssignedImage(
        id=key,
        reference=need.reference,
        why=need.why,
        may_be_asked_for=is_served,
        is_confirmed=need.is_confirmed,
        is_of_cluster=need.is_cluster_only,
    )
