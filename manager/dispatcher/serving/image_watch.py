"""Send image assignments to nodes: which images to retain, from which peers to fetch them, and with which ticket.

All of this is in the leader's memory, and the next leader recomputes it. A node that still has to fetch an image is
rechecked every few seconds: either it has the image by then and becomes a source, or it gets new sources and a new
ticket.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache

from pyswarm.manager.ca.root import key_from_pem
from pyswarm.manager.dispatcher.assignments import Assigned, Needed
from pyswarm.manager.dispatcher.image_needs import ImageNeed, Stand, image_needs, is_digest
from pyswarm.manager.dispatcher.image_sources import SOURCES_MAX, SourceTree
from pyswarm.manager.orchestrator.cluster_images import is_up, keep_images
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.clock import Clock
from pyswarm.proto.errors import NotLeader, Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.tickets import make_ticket
from pyswarm.proto.v1 import layers_pb2 as pb

log = get_logger(__name__)

DEALT_AGAIN_SECONDS = 10.0
KEEPERS_RECHECK_SECONDS = 60.0
"""The longest wait for a wall-clock time, because timers do not notice when the clock is set."""

REST_SECONDS = 0.5
"""The minimum interval between two checks of the image holders: thousands of nodes may come and go at once."""

_root_key = lru_cache(maxsize=1)(key_from_pem)


@dataclass(slots=True, eq=False)
class Listener:
    """A node's session. `port` is where the node serves images to peers, or 0 if it does not."""

    node_id: str
    port: int
    architecture: str
    told: dict[str, tuple[ImageNeed, bool]] = field(default_factory=dict)
    """By image: the need, and whether peers may fetch the image from the node."""
    is_due: bool = False


class ImageWatch:
    def __init__(self, *, store: Store, writer: Writer, clock: Clock, wake: Callable[[str], None]) -> None:
        self._store = store
        self._writer = writer
        self._clock = clock
        self._wake = wake
        self._listeners: dict[str, Listener] = {}
        self.older: set[str] = set()
        """Nodes whose last session did not support image assignments."""
        self._trees: dict[tuple[str, str], SourceTree] = {}
        self._wanting: set[Listener] = set()
        self._is_wanted = asyncio.Event()
        self._keepers_in_doubt = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._deal_again(), name="deal-again")
            group.create_task(self._keep(), name="keepers")

    @property
    def serving(self) -> list[str]:
        return [listener.node_id for listener in self._listeners.values() if listener.port]

    def look_at_keepers(self) -> None:
        if self._store.view.count("image"):
            self._keepers_in_doubt.set()

    # -- sessions

    def opened(self, node_id: str, port: int) -> Listener:
        if (before := self._listeners.get(node_id)) is not None:
            self.closed(before)
        node = self._store.view.node(node_id)
        is_reached = node is not None and bool(node.status.addr) and 0 < port < 1 << 16
        architecture = node.description.platform.architecture if node is not None else ""
        self._listeners[node_id] = listener = Listener(node_id, port if is_reached else 0, architecture)
        self.older.discard(node_id)
        self.look_at_keepers()
        return listener

    def closed(self, listener: Listener) -> None:
        if self._listeners.get(listener.node_id) is listener:
            del self._listeners[listener.node_id]
            self._wanting.discard(listener)
            for key in listener.told:
                self._leave(listener, key)

    def look(
        self, listener: Listener, seen: Snapshot, tasks: Iterable[Assigned]
    ) -> tuple[list[Needed], list[tuple[str, str]]]:
        """Return the image assignments to send to a node and those to withdraw; record them as sent."""
        if self._listeners.get(listener.node_id) is not listener:
            return [], []
        needs, is_shared = image_needs(seen, listener.node_id, tasks), bool(listener.port) and seen.count("node") > 1
        is_due, listener.is_due = listener.is_due, False
        news, before, listener.told = [], listener.told, {}
        for key, need in sorted(needs.items()):
            told = listener.told[key] = need, is_shared and is_digest(key) and need.stand is not Stand.UNKNOWN
            is_wanted = need.stand is Stand.WANTS_IT and is_digest(key) and seen.count("node") > 1
            if told == before.get(key) and not (is_due and is_wanted):
                continue
            if is_wanted:
                news.append(self._with_sources(listener, seen, key, _message(key, *told)))
                continue
            if told[1]:
                self._tree(listener, key).hold(listener.node_id, serves=True)
            else:
                self._leave(listener, key)
            # A node need not be informed that its own task has got its image.
            if key not in before or _said(*before[key]) != _said(*told):
                news.append(_message(key, *told))
        gone = sorted(before.keys() - needs.keys())
        for key in gone:
            self._leave(listener, key)
        return [Needed("image", each.id, each.SerializeToString()) for each in news], [("image", key) for key in gone]

    def _with_sources(
        self, listener: Listener, seen: Snapshot, digest: str, told: pb.AssignedImage
    ) -> pb.AssignedImage:
        tree = self._tree(listener, digest)
        dealt = tree.deal(listener.node_id, serves=bool(listener.port))
        kept = seen.found_by(ClusterImage, "digest", digest)
        keepers = [id for image in kept for id in image.holders if id != listener.node_id and is_up(seen.node(id))]
        # Always include one image holder: there may be no registry to fall back on.
        for node_id in dict.fromkeys((*dealt[: SOURCES_MAX - 1], *keepers, *dealt)):
            node, source = seen.node(node_id), self._listeners.get(node_id)
            if node is not None and source is not None and source.port and len(told.sources) < SOURCES_MAX:
                told.sources.add(
                    node_id=node_id,
                    name=node.description.hostname or node_id,
                    host=node.status.addr,
                    port=source.port,
                    is_new=node_id in keepers or not tree.has_it(node_id),
                )
        told.is_of_cluster = bool(kept)
        assert seen.cluster is not None, "nodes are of a cluster"
        key = _root_key(seen.cluster.root_ca.key_pem)
        told.ticket.CopyFrom(make_ticket(key, digest, listener.node_id, now=self._clock.now()))
        self._wanting.add(listener)
        self._is_wanted.set()
        return told

    def _tree(self, listener: Listener, digest: str) -> SourceTree:
        key = digest, listener.architecture
        if key not in self._trees:
            self._trees[key] = SourceTree()
        return self._trees[key]

    def _leave(self, listener: Listener, digest: str) -> None:
        tree = self._trees.get((digest, listener.architecture))
        if tree is not None:
            tree.leave(listener.node_id)
            if not tree:
                del self._trees[digest, listener.architecture]

    async def _deal_again(self) -> None:
        while True:
            await self._is_wanted.wait()
            await asyncio.sleep(DEALT_AGAIN_SECONDS)
            self._is_wanted.clear()
            wanting, self._wanting = self._wanting, set()
            for listener in sorted(wanting, key=lambda each: each.node_id):
                listener.is_due = True
                self._wake(listener.node_id)

    # -- image holders

    async def _keep(self) -> None:
        wait: float | None = None
        self.look_at_keepers()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await self._keepers_in_doubt.wait()
            self._keepers_in_doubt.clear()
            now = self._clock.now()
            plan = keep_images(self._store.view, self.serving, now=now)
            wait = None if plan.look_again_at is None else min(plan.look_again_at - now, KEEPERS_RECHECK_SECONDS)
            try:
                if plan.changes:
                    await self._writer.write_batch(plan.changes)
                    log.info("decided", changes=len(plan.changes), why=plan.why)
            except (NotLeader, Unavailable, Conflict) as error:
                # Cancelled soon if leadership is lost; otherwise quorum is temporarily missing.
                log.warning("failed to write image holders; retrying", reason=error.message)
                wait = 0.0
            await asyncio.sleep(REST_SECONDS)


def _said(need: ImageNeed, may_be_asked_for: bool) -> tuple[object, ...]:
    return need.reference, need.why, need.is_confirmed, may_be_asked_for


def _message(key: str, need: ImageNeed, may_be_asked_for: bool) -> pb.AssignedImage:
    return pb.AssignedImage(
        id=key,
        reference=need.reference,
        why=need.why,
        may_be_asked_for=may_be_asked_for,
        is_confirmed=need.is_confirmed,
    )
