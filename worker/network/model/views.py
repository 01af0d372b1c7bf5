"""The node's views of its networks and of the mesh, and how updates change them (pure).

`Views` is an immutable snapshot: other threads may read it while the next one is built. A `Follower` keeps something in
sync with it, and is given the differences. Redundant updates, such as those at the start of a new session, change
nothing.

For a local-scope network, only this node's endpoints are kept. Networks that the node created itself are in the views
while they have containers; the managers know nothing of them, and complete updates leave them unchanged.
"""

from collections.abc import Callable, Hashable, Iterable
from operator import attrgetter
from typing import Generic, NamedTuple, Protocol, TypeVar

from immutables import Map
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.model.network_views import (
    Endpoint,
    LocalNodeInfo,
    MeshViewUpdate,
    NetworkService,
    NetworkSettings,
    NetworkViewUpdate,
    Peer,
    Share,
)
from pyswarm.worker.network.model.updates import Changeover, NetworkUpdate

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

ShareKey = tuple[str, int, int]
"""Protocol, port and the node's number."""


class View(Struct, frozen=True):
    """One network: endpoints by address, services by id, peers by number."""

    settings: NetworkSettings
    endpoints: Map[str, Endpoint] = Map()
    services: Map[str, NetworkService] = Map()
    peers: Map[int, Peer] = Map()


class MeshView(Struct, frozen=True):
    """Empty while the node does not take part in the mesh."""

    shares: Map[ShareKey, Share] = Map()
    peers: Map[int, Peer] = Map()


class Views(Struct, frozen=True):
    """`peers` are those of all networks and of the mesh, each as last received; this node is not among them."""

    place: LocalNodeInfo = LocalNodeInfo()
    networks: Map[str, View] = Map()
    mesh: MeshView = MeshView()
    peers: Map[int, Peer] = Map()
    peer_refcounts: Map[int, int] = Map()
    """How many of the views have each peer."""
    changeover: Changeover | None = None


class Delta(NamedTuple, Generic[V]):
    """An object before and after a change; None where it does not exist."""

    old: V | None
    new: V | None


class ViewChange(Struct, frozen=True):
    """The difference for one network. For one that was added or removed, the deltas cover all its contents.

    `unreachable` are the addresses that stop serving here because this node cannot reach them (backend_filter.py).
    """

    id: str
    settings: Delta[NetworkSettings]
    endpoints: tuple[Delta[Endpoint], ...] = ()
    services: tuple[Delta[NetworkService], ...] = ()
    unreachable: tuple[str, ...] = ()


class Changes(Struct, frozen=True):
    """The difference between two `Views`. Removed networks come first, since a new one may reuse a subnet."""

    networks: tuple[ViewChange, ...] = ()
    shares: tuple[Delta[Share], ...] = ()
    peers: tuple[Delta[Peer], ...] = ()
    place: Delta[LocalNodeInfo] | None = None
    mesh_peers: tuple[Delta[Peer], ...] = ()

    def __bool__(self) -> bool:
        return bool(self.networks or self.shares or self.peers or self.place or self.mesh_peers)


class Follower(Protocol):
    """Keeps one component in sync with the node's views. Only one call of its two methods runs at a time."""

    async def converge(self, views: Views) -> None:
        """Do a full resync with `views` without interrupting traffic: at start, and after a failure."""

    async def follow(self, views: Views, changes: Changes) -> None:
        """Apply `changes`, which led to `views`, in time proportional to the size of the changes."""


def apply_updates(views: Views, updates: Iterable[NetworkUpdate]) -> tuple[Views, Changes]:
    """Return the views after these updates, and the changes, in time proportional to the size of the updates."""
    draft = _Draft(views)
    for update in updates:
        draft.apply(update)
    return draft.finish()


def as_update(views: Views) -> NetworkUpdate:
    """Return an update that turns any views into these, except for the node's local networks."""
    networks = tuple(
        NetworkViewUpdate(
            id, view.settings, tuple(view.endpoints.values()), tuple(view.services.values()), tuple(view.peers.values())
        )
        for id, view in sorted(views.networks.items())
        if not is_standalone_id(id)
    )
    mesh = MeshViewUpdate(True, tuple(views.mesh.shares.values()), tuple(views.mesh.peers.values()))
    return NetworkUpdate(
        is_complete=True, place=views.place, networks=networks, mesh=(mesh,), changeover=views.changeover
    )


class _TrackedMap(Generic[K, V]):
    """A mutable view of a map that tracks which keys have changed."""

    def __init__(self, before: Map[K, V], key: Callable[[V], K]) -> None:
        self._before = self.now = before
        self._key = key
        self._changed_keys: dict[K, None] = {}

    def change(self, values: Iterable[V], removed: Iterable[K], *, is_whole: bool) -> None:
        if is_whole:
            self._changed_keys |= dict.fromkeys(self.now)
            self.now = Map()
        with self.now.mutate() as mutation:
            for key in removed:
                mutation.pop(key, None)
                self._changed_keys[key] = None
            for value in values:
                key = self._key(value)
                mutation[key] = value
                self._changed_keys[key] = None
            self.now = mutation.finish()

    def deltas(self) -> tuple[Delta[V], ...]:
        candidates = (Delta(self._before.get(key), self.now.get(key)) for key in self._changed_keys)
        return tuple([delta for delta in candidates if delta.old != delta.new])


_NUMBER = attrgetter("number")
_SHARE_KEY = attrgetter("protocol", "port", "node_number")


class _NetworkDraft:
    def __init__(self, before: View | None) -> None:
        self.before = self.settings = before.settings if before is not None else None
        view = before or View(NetworkSettings())
        self.endpoints = _TrackedMap(view.endpoints, attrgetter("address"))
        self.services = _TrackedMap(view.services, attrgetter("id"))
        self.peers = _TrackedMap(view.peers, _NUMBER)

    def apply(self, update: NetworkViewUpdate, own_number: int) -> None:
        is_whole = update.settings is not None
        self.settings = update.settings or self.settings
        if self.settings is None:
            return  # leftovers of a removed network, in a file whose beginning was damaged
        endpoints, removed, peers = update.endpoints, update.gone_endpoints, update.peers
        if self.settings.is_local and not is_standalone_id(update.id):
            removed += tuple(item.address for item in endpoints if item.node_number != own_number)
            endpoints, peers = tuple(item for item in endpoints if item.node_number == own_number), ()
        self.endpoints.change(endpoints, removed, is_whole=is_whole)
        for addresses, is_serving in ((update.serving, True), (update.leaving, False)):
            # Most endpoints of a local network are on other nodes.
            if existing := [item for item in map(self.endpoints.now.get, addresses) if item is not None]:
                self.endpoints.change([replace(item, is_serving=is_serving) for item in existing], (), is_whole=False)
        self.services.change(update.services, update.gone_services, is_whole=is_whole)
        self.peers.change(peers, update.gone_peers, is_whole=is_whole)

    def drop(self) -> None:
        self.settings = None
        for table in (self.endpoints, self.services, self.peers):
            table.change((), (), is_whole=True)


class _Draft:
    def __init__(self, before: Views) -> None:
        self._before = before
        self._place = before.place
        self._changeover = before.changeover
        self._networks: dict[str, _NetworkDraft] = {}
        self._shares = _TrackedMap(before.mesh.shares, _SHARE_KEY)
        self._mesh_peers = _TrackedMap(before.mesh.peers, _NUMBER)

    def apply(self, update: NetworkUpdate) -> None:
        self._place = update.place or self._place
        self._changeover = update.changeover or self._changeover
        if update.is_complete:
            for id in sorted({*self._before.networks, *self._networks}):
                if not is_standalone_id(id):
                    self._network(id).drop()
            self._apply_mesh(MeshViewUpdate(is_whole=True))
        for network in update.networks:
            self._network(network.id).apply(network, self._place.number)
        for mesh in update.mesh:
            self._apply_mesh(mesh)
        for id in update.gone_networks:
            self._network(id).drop()
        if update.is_mesh_gone:
            self._apply_mesh(MeshViewUpdate(is_whole=True))

    def _network(self, id: str) -> _NetworkDraft:
        if id not in self._networks:
            self._networks[id] = _NetworkDraft(self._before.networks.get(id))
        return self._networks[id]

    def _apply_mesh(self, update: MeshViewUpdate) -> None:
        removed = [_SHARE_KEY(share) for share in update.shares if not share.tasks]
        self._shares.change([share for share in update.shares if share.tasks], removed, is_whole=update.is_whole)
        self._mesh_peers.change(update.peers, update.gone_peers, is_whole=update.is_whole)

    def finish(self) -> tuple[Views, Changes]:
        networks = self._before.networks
        changed: list[ViewChange] = []
        for id, draft in self._networks.items():
            if draft.settings is not None:
                view = View(draft.settings, draft.endpoints.now, draft.services.now, draft.peers.now)
                networks = networks.set(id, view)
            elif id in networks:
                networks = networks.delete(id)
            change = ViewChange(
                id, Delta(draft.before, draft.settings), draft.endpoints.deltas(), draft.services.deltas()
            )
            if change.endpoints or change.services or draft.before != draft.settings:
                changed.append(change)
        changed.sort(key=lambda change: (change.settings.new is not None, change.id))
        peers, peer_refcounts = self._all_peers([self._mesh_peers, *(draft.peers for draft in self._networks.values())])
        mesh = MeshView(self._shares.now, self._mesh_peers.now)
        views = Views(self._place, networks, mesh, peers.now, peer_refcounts, self._changeover)
        place = Delta(self._before.place, self._place) if self._place != self._before.place else None
        return views, Changes(tuple(changed), self._shares.deltas(), peers.deltas(), place, self._mesh_peers.deltas())

    def _all_peers(self, tables: Iterable[_TrackedMap[int, Peer]]) -> tuple[_TrackedMap[int, Peer], Map[int, int]]:
        peers, peer_refcounts = _TrackedMap(self._before.peers, _NUMBER), self._before.peer_refcounts
        for old, new in (delta for table in tables for delta in table.deltas()):
            peer = new or old
            assert peer is not None, "a delta has an old or a new value"
            count = peer_refcounts.get(peer.number, 0) + (new is not None) - (old is not None)
            peer_refcounts = peer_refcounts.set(peer.number, count) if count else peer_refcounts.delete(peer.number)
            if not count:
                peers.change((), (peer.number,), is_whole=False)
            elif new is not None and new.number != self._place.number:
                peers.change((new,), (), is_whole=False)
        return peers, peer_refcounts
