"""A model of DRBD 8.4 with protocol C, `fencing resource-and-stonith` and the runtime's fence handler (pure).

Nothing happens by itself. The driver makes the calls of `Drbd` and the faults, and picks among `possible_steps()`, or
runs them all with `settle()`. The rules and their names follow drbd_state.c, drbd_nl.c and drbd_receiver.c. One
difference is that the two sides of a working link learn of each other's changes at once. Disks have no volatile cache.
drbd_server.py puts real block devices on this model, and the contract suite compares those with real DRBD.
"""

import copy
from collections.abc import Hashable, Iterator
from enum import Enum
from typing import Any, NamedTuple, Self

from msgspec import Struct
from msgspec.structs import astuple

from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk, DrbdState
from pyswarm.proto.errors import FailedPrecondition

_JUST_CREATED = -1
_HAS_DATA = (Disk.OUTDATED, Disk.CONSISTENT, Disk.UP_TO_DATE)
_FENCED = (Disk.INCONSISTENT, Disk.OUTDATED)
"""A peer with such a disk cannot be promoted, so a primary needs no permission to go on without it."""
_SPLIT_BRAIN, _UNRELATED = 100, 1000


class Write(NamedTuple):
    node: str
    block: int
    value: Hashable
    blocks: int = 1

    @property
    def bits(self) -> int:
        return ((1 << self.blocks) - 1) << self.block


class Generations(NamedTuple):
    """DRBD's UUIDs. `bitmap` is the generation against which the bitmap records changes, or 0."""

    current: int = _JUST_CREATED
    bitmap: int = 0
    history: tuple[int, int] = (0, 0)


class Resync(Enum):
    NONE = "Established"
    STARTING_SOURCE = "WFBitMapS"
    STARTING_TARGET = "WFBitMapT"
    SOURCE = "SyncSource"
    TARGET = "SyncTarget"


class Storage(Struct):
    """What survives a power loss. Sizes are in blocks, and a set of blocks is an integer's bits."""

    capacity: int = 0
    data: tuple[tuple[int, Hashable], ...] = ()
    is_broken: bool = False
    has_metadata: bool = False
    size: int = 0
    generations: Generations = Generations()
    out_of_sync: int = 0
    activity_log: int = 0
    disk: Disk = Disk.INCONSISTENT
    is_peer_outdated: bool = False
    was_primary: bool = False
    is_crashed_primary: bool = False


class Resource(Struct):
    """What the kernel has in memory."""

    is_primary: bool = False
    is_open: bool = False
    is_suspended: bool = False
    disk: Disk = Disk.DISKLESS
    size: int = 0
    connection: Connection = Connection.STANDALONE
    address: str = ""
    peer_address: str = ""
    discard: bool = False
    peer: str = ""
    is_abandoned: bool = False
    """The peer has dropped the connection, and this side has not noticed."""
    is_peer_primary: bool = False
    peer_disk: Disk = Disk.UNKNOWN
    resync: Resync = Resync.NONE
    needs_new_generation: bool = False
    exposed_generation: int = 0
    queued: tuple[Write, ...] = ()
    """Held before they reach any disk."""
    pending: tuple[Write, ...] = ()
    """On the own disk, and waiting for the peer."""

    @property
    def is_connected(self) -> bool:
        return self.connection is Connection.CONNECTED


class DrbdModel:
    """Any number of nodes, each with one disk. A refused call raises FailedPrecondition, as `Drbd` does."""

    def __init__(self, block_bytes: int = 1 << 20) -> None:
        self.block_bytes = block_bytes
        self.storages: dict[str, Storage] = {}
        self.resources: dict[str, Resource] = {}
        self.cuts: frozenset[frozenset[str]] = frozenset()
        self.acknowledged: tuple[Write, ...] = ()
        self.failed: tuple[Write, ...] = ()
        self.copied_blocks = 0

    def copy(self) -> Self:
        twin = copy.copy(self)
        twin.storages = {name: copy.copy(storage) for name, storage in self.storages.items()}
        twin.resources = {name: copy.copy(resource) for name, resource in self.resources.items()}
        return twin

    def fingerprint(self) -> Hashable:
        """Equal for two models that are in the same state, whatever the numbers of their generations."""
        numbers = {0: 0, _JUST_CREATED: _JUST_CREATED}
        nodes: list[Hashable] = []
        for name in sorted(self.storages):
            storage, resource = copy.copy(self.storages[name]), copy.copy(self.resources.get(name))
            current, bitmap, history = storage.generations
            old = (current, bitmap, *history, resource.exposed_generation if resource else 0)
            new = [numbers.setdefault(number, len(numbers)) for number in old]
            storage.generations = Generations(new[0], new[1], (new[2], new[3]))
            if resource:
                resource.exposed_generation = new[4]
            nodes.append((name, astuple(storage), resource and astuple(resource)))
        return tuple(nodes), self.cuts, self.acknowledged

    # -- the calls of `Drbd`

    def state(self, name: str) -> DrbdState | None:
        if (node := self.resources.get(name)) is None:
            return None
        return DrbdState(
            is_primary=node.is_primary,
            disk=node.disk,
            connection=node.connection,
            is_peer_primary=node.is_peer_primary,
            peer_disk=node.peer_disk,
            is_suspended=node.is_suspended,
            size_bytes=node.size * self.block_bytes,
            out_of_sync_bytes=self.storages[name].out_of_sync.bit_count() * self.block_bytes,
        )

    def create_metadata(self, name: str, data_bytes: int) -> None:
        """The data stays. Call `erase` first for a new data file."""
        old = self.storages.get(name, Storage())
        _require(name not in self.resources, "the device is configured")
        _require(not old.is_broken, "Input/output error")
        self.storages[name] = Storage(data_bytes // self.block_bytes, old.data, has_metadata=True)

    def attach(self, name: str) -> None:
        _require(name not in self.resources, "the minor exists already")
        storage = self.storages.setdefault(name, Storage())
        node = self.resources[name] = Resource()
        _require(storage.has_metadata and not storage.is_broken, "no valid metadata found")
        if storage.was_primary:
            storage.is_crashed_primary = True
            storage.out_of_sync |= storage.activity_log
        storage.activity_log = 0
        self._set_size(name, storage.size or storage.capacity)
        node.exposed_generation = storage.generations.current
        is_latest = storage.disk is Disk.CONSISTENT and storage.is_peer_outdated
        peer_disk = Disk.OUTDATED if storage.is_peer_outdated else Disk.UNKNOWN
        self._change(name, disk=Disk.UP_TO_DATE if is_latest else storage.disk, peer_disk=peer_disk)

    def connect(self, name: str, peer: str, *, discard: bool = False, address: str = "") -> None:
        """`peer` is the other node's address. A node's address is its name, unless it gives another."""
        node = self._resource(name)
        _require(node.connection is Connection.STANDALONE, "the device has a net-config")
        _require(not (discard and node.is_primary), "--discard-my-data not allowed when primary")
        node.connection = Connection.CONNECTING
        node.address, node.peer_address, node.discard = address or name, peer, discard

    def disconnect(self, name: str, *, force: bool = True) -> None:
        node = self._resource(name)
        if not force and self.is_link_working(name):
            self._leave(name)
        elif node.connection is not Connection.STANDALONE:
            self._drop(name, Connection.STANDALONE)

    def promote(self, name: str, *, is_alone: bool = False, is_new: bool = False) -> None:
        node = self._resource(name)
        if node.is_primary:
            return
        self.notice(name)  # the request waits for the peer's answer, or for the timeout
        _require(not node.is_peer_primary, "Multiple primaries not allowed by config")
        if node.resync is Resync.STARTING_TARGET:
            self.resynchronize(node.peer)  # the request waits until this transient state has passed
        disk, peer_disk = node.disk, node.peer_disk
        is_forced = is_new and Disk.UP_TO_DATE not in (disk, peer_disk) and disk is not Disk.DISKLESS
        if is_forced or (disk is Disk.CONSISTENT and is_alone):
            disk = Disk.UP_TO_DATE
        _require(Disk.UP_TO_DATE in (disk, peer_disk), "Need access to UpToDate data")
        if peer_disk is Disk.UNKNOWN:
            _require(is_alone or is_new, "Refusing to be Primary while peer is not outdated")
            peer_disk = Disk.OUTDATED
        node.disk, node.peer_disk, node.discard = disk, peer_disk, False
        self._change(name, is_primary=True)
        is_only_copy = not node.is_connected or peer_disk is Disk.DISKLESS
        if is_forced or (is_only_copy and not self.storages[name].generations.bitmap):
            self._new_generation(name)
        if is_forced and node.is_connected and peer_disk is Disk.INCONSISTENT:
            self._prepare_resync(name, node.peer, is_full=True)
        self.exchange_states()

    def resume(self, name: str) -> None:
        node = self._resource(name)
        if node.needs_new_generation:
            self._new_generation(name)
        node.is_suspended = False
        if not node.is_connected:
            self._clear_pending(name)
        self._submit(name)

    def demote(self, name: str) -> None:
        node = self._resource(name)
        _require(not (node.is_open or node.pending or node.queued), "Device is held open by someone")
        self._change(name, is_primary=False)
        self.exchange_states()

    def extend(self, name: str, data_bytes: int) -> None:
        self.storages[name].capacity = data_bytes // self.block_bytes

    def resize(self, name: str) -> None:
        node = self._resource(name)
        _require(node.disk is not Disk.DISKLESS, "Device does not have a disk-config")
        _require(node.resync is Resync.NONE, "Resize not allowed during resync")
        _require(node.is_primary or node.is_peer_primary or not node.is_connected, "Need one Primary node to resize")
        names = [name, node.peer] if node.is_connected else [name]
        size = min(self.storages[each].capacity for each in names)
        for each in names if self.is_link_working(name) else [name]:
            self._set_size(each, max(size, node.size), is_clean=node.is_connected)

    def down(self, name: str) -> None:
        if name in self.resources:
            self.demote(name)
            self.disconnect(name, force=False)
            del self.resources[name]

    # -- the application

    def set_open(self, name: str, is_open: bool) -> None:
        """Mount or unmount."""
        node = self._resource(name)
        _require(node.is_primary or not is_open, "Wrong medium type")
        node.is_open = is_open

    def write(self, name: str, block: int, value: Hashable, blocks: int = 1) -> Write:
        """Start a write. It ends in `acknowledged` or `failed`, or is lost with the node's power."""
        node, write = self._resource(name), Write(name, block, value, blocks)
        _require(node.is_primary, "Read-only file system")
        node.queued += (write,)
        self._submit(name)
        return write

    def read(self, name: str, block: int) -> Hashable:
        """Return what the node's own disk has. A suspended primary still answers with that, from its cache."""
        return dict(self.storages[name].data).get(block)

    # -- faults

    def cut(self, one: str, other: str) -> None:
        self.cuts |= {frozenset((one, other))}

    def heal(self, one: str, other: str) -> None:
        """If neither side has noticed the cut, the connection goes on."""
        self.cuts -= {frozenset((one, other))}
        self.exchange_states()

    def lose_power(self, name: str) -> None:
        """Afterwards the node is as after a boot: it has no resource."""
        if name in self.resources:
            self._abandon_peer(name)
            del self.resources[name]

    def fail_disk(self, name: str) -> None:
        """The disk is detached at once. Its metadata keeps saying that it is consistent."""
        self.storages.setdefault(name, Storage()).is_broken = True
        if name in self.resources:
            self._change(name, disk=Disk.DISKLESS)
            self.exchange_states()

    def repair_disk(self, name: str) -> None:
        self.storages[name].is_broken = False

    def erase(self, name: str) -> None:
        """Delete the node's data and metadata."""
        assert name not in self.resources, "the files are in use"
        self.storages[name] = Storage(is_broken=self.storages.get(name, Storage()).is_broken)

    # -- progress

    def possible_steps(self) -> Iterator[tuple[str, str]]:
        """Yield (method, node) for each step that the kernels could take now. `take` runs one."""
        for name, node in sorted(self.resources.items()):
            if self.is_link_working(name):
                if node.pending:
                    yield "replicate", name
                if node.resync in (Resync.STARTING_SOURCE, Resync.SOURCE):
                    yield "resynchronize", name
            elif node.is_connected:
                yield "notice", name
            elif name < self._waiting_peer(name):
                yield "handshake", name

    def take(self, step: tuple[str, str]) -> None:
        getattr(self, step[0])(step[1])

    def settle(self) -> None:
        while step := next(self.possible_steps(), None):
            self.take(step)

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self.cuts

    def is_link_working(self, name: str) -> bool:
        node = self.resources[name]
        return node.is_connected and not node.is_abandoned and not self.is_cut(name, node.peer)

    def notice(self, name: str) -> None:
        """Let this side find out that its link is broken, if it is."""
        if self.resources[name].is_connected and not self.is_link_working(name):
            self._drop(name, Connection.CONNECTING)

    def replicate(self, name: str, *, is_answered: bool = True) -> None:
        """Bring the oldest pending write to the peer's disk, and its answer back."""
        node = self.resources[name]
        assert self.is_link_working(name)
        write, has_disk = node.pending[0], self.resources[node.peer].disk is not Disk.DISKLESS
        if has_disk:
            self._store(node.peer, write)
            if node.disk is Disk.DISKLESS:
                self.storages[node.peer].out_of_sync |= write.bits
        if is_answered:
            node.pending = node.pending[1:]
            if has_disk:
                self._complete(write, is_stored=True)
            else:
                self._complete_alone(write)

    def resynchronize(self, name: str, blocks: int = 1) -> None:
        """On the source. The first step makes the target Inconsistent, each next one copies, and the last ends it."""
        node = self.resources[name]
        assert self.is_link_working(name)
        source, target = self.storages[name], self.storages[node.peer]
        current, bitmap, history = source.generations
        if node.resync is Resync.STARTING_SOURCE:
            source.out_of_sync = target.out_of_sync = source.out_of_sync | target.out_of_sync
            source.generations = Generations(
                current, self._unused_number(), (bitmap, history[0]) if bitmap else history
            )
            target.generations = Generations(source.generations.bitmap, 0, target.generations.history)
            self._change(node.peer, resync=Resync.TARGET, disk=Disk.INCONSISTENT)
            self._change(name, resync=Resync.SOURCE, peer_disk=Disk.INCONSISTENT)
        elif source.out_of_sync:
            while self.resources[node.peer].pending:  # a target that is primary copies no block that it is writing
                self.replicate(node.peer)
            for _ in range(min(blocks, source.out_of_sync.bit_count())):
                lowest = source.out_of_sync & -source.out_of_sync
                self._copy(name, node.peer, lowest.bit_length() - 1)
                source.out_of_sync = target.out_of_sync = source.out_of_sync ^ lowest
        else:
            source.generations = target.generations = Generations(current, 0, (bitmap, history[0]))
            self.resources[node.peer].exposed_generation = current
            self._change(node.peer, resync=Resync.NONE, disk=Disk.UP_TO_DATE)
            self._change(name, resync=Resync.NONE, peer_disk=Disk.UP_TO_DATE)

    def handshake(self, name: str) -> None:
        """Connect two nodes that wait for each other. A side that refuses the other becomes StandAlone."""
        peer = self._waiting_peer(name)
        assert peer, "no peer is waiting"
        sides = ((name, peer), (peer, name))
        verdict = self._verdict(name, peer)
        refusing = [
            one for (one, other), sign in zip(sides, (1, -1), strict=True) if self._refuses(one, other, verdict * sign)
        ]
        for one, _ in sides:
            self.resources[one].discard = False
        for one in refusing:
            self._drop(one, Connection.STANDALONE)
        if refusing:
            return
        size = min((self.storages[one].capacity for one, _ in sides if self._has_disk(one)), default=0)
        if not (self._has_disk(name) and self._has_disk(peer)):
            size = max(self.resources[one].size for one, _ in sides)
        for one, other in sides:
            self._set_size(one, size)
            if verdict == 0 and self._has_disk(one) and self._aborts_thaw(one, other):
                return
        for one, other in sides:
            node = self.resources[one]
            node.connection, node.peer = Connection.CONNECTED, other
            node.is_suspended = node.needs_new_generation = False
            node.disk = Disk.UP_TO_DATE if node.disk in _HAS_DATA else node.disk
        if verdict:
            self._prepare_resync(*sides[verdict < 0], is_full=abs(verdict) == 2)
        self.exchange_states()
        for one, _ in sides:
            self._submit(one)

    # -- the handshake

    def _waiting_peer(self, name: str) -> str:
        node = self.resources[name]
        for other, peer in self.resources.items():
            is_mutual = (peer.address, peer.peer_address) == (node.peer_address, node.address) and other != name
            if (
                is_mutual
                and node.connection is peer.connection is Connection.CONNECTING
                and not self.is_cut(name, other)
            ):
                return other
        return ""

    def _verdict(self, name: str, other: str) -> int:
        """drbd_sync_handshake: 1 if `name` sends what has changed, 2 if it sends all, and negative if it receives."""
        node, peer = self.resources[name], self.resources[other]
        if not (self._has_disk(name) and self._has_disk(other)):
            return 0
        verdict = self._compare_generations(name, other)
        if verdict != _UNRELATED and (node.disk is Disk.INCONSISTENT) != (peer.disk is Disk.INCONSISTENT):
            return (2 if abs(verdict) == 2 else 1) * (-1 if node.disk is Disk.INCONSISTENT else 1)
        if verdict == _SPLIT_BRAIN and node.discard != peer.discard:
            return -1 if node.discard else 1
        return verdict

    def _compare_generations(self, name: str, other: str) -> int:
        """drbd_uuid_compare, without the rules for lost packets."""
        own, peer = self.storages[name].generations, self.storages[other].generations
        if _JUST_CREATED in (own.current, peer.current):
            return 2 * ((peer.current == _JUST_CREATED) - (own.current == _JUST_CREATED))
        if own.current == peer.current:
            crashed = [self.storages[each].is_crashed_primary for each in (name, other)]
            primary = [self.resources[each].is_primary for each in (name, other)]
            return (primary[0] - primary[1] or crashed[0] - crashed[1] or 1) if any(crashed) else 0
        for sign, older, newer in ((-1, own, peer), (1, peer, own)):
            if older.current == newer.bitmap:
                return sign
            if older.current in newer.history:
                return 2 * sign
        have_common_parent = (own.bitmap and own.bitmap == peer.bitmap) or set(own.history) & set(peer.history)
        # The kernel also takes two empty places in the histories for a common parent.
        return _SPLIT_BRAIN if have_common_parent else _UNRELATED

    def _refuses(self, name: str, other: str, verdict: int) -> bool:
        node, peer = self.resources[name], self.resources[other]
        if abs(verdict) >= _SPLIT_BRAIN or (node.is_primary and peer.is_primary) or (node.discard and peer.discard):
            return True
        if not self._has_disk(name):
            has_same_data = (
                self._has_disk(other) and self.storages[other].generations.current == node.exposed_generation
            )
            return node.is_primary and not has_same_data
        is_peer_too_small = self._has_disk(other) and self.storages[other].capacity < node.size
        if node.disk in _HAS_DATA:
            return is_peer_too_small or (verdict < 0 and node.is_primary)
        return verdict > 0

    def _aborts_thaw(self, name: str, other: str) -> bool:
        """A suspended primary that meets a rebooted peer acknowledges its pending writes, and connects again."""
        node = self.resources[name]
        if not (node.is_suspended and node.needs_new_generation and self.resources[other].disk is Disk.CONSISTENT):
            return False
        self._clear_pending(name)
        self._new_generation(name)
        self._change(other, disk=Disk.UP_TO_DATE)  # the peer has accepted the connection
        return True

    def _prepare_resync(self, source: str, target: str, *, is_full: bool) -> None:
        if is_full:
            self.storages[source].out_of_sync = (1 << self.resources[source].size) - 1
        disk = Disk.OUTDATED if self.resources[target].disk in _HAS_DATA else Disk.INCONSISTENT
        self._change(target, resync=Resync.STARTING_TARGET, disk=disk)
        self.resources[source].resync = Resync.STARTING_SOURCE

    # -- changes of state

    def _change(self, name: str, **fields: Any) -> None:
        """Set the fields, and apply sanitize_state and after_state_ch."""
        node, storage = self.resources[name], self.storages[name]
        old = copy.copy(node)
        for field, value in fields.items():
            setattr(node, field, value)
        if not node.is_connected:
            node.is_peer_primary, node.is_abandoned, node.peer = False, False, ""
            node.peer_disk = node.peer_disk if node.peer_disk in _FENCED else Disk.UNKNOWN
        if not node.is_connected or Disk.DISKLESS in (node.disk, node.peer_disk):
            node.resync = Resync.NONE
        if node.disk is Disk.DISKLESS:
            return
        node.is_suspended |= _needs_fencing(node) and not _needs_fencing(old)
        has_primary = node.is_primary or node.is_peer_primary
        is_served_alone = node.peer_disk is Disk.DISKLESS and node.is_peer_primary
        has_lost_peer = _has_lost_peer_data(old.peer_disk, node.peer_disk) or is_served_alone
        if has_lost_peer and has_primary and node.disk is Disk.UP_TO_DATE and not storage.generations.bitmap:
            if node.is_suspended:
                node.needs_new_generation = True
            else:
                self._new_generation(name)
        storage.disk = Disk.CONSISTENT if node.disk is Disk.UP_TO_DATE else node.disk
        storage.is_peer_outdated = node.peer_disk in _FENCED
        storage.was_primary = node.is_primary or is_served_alone
        storage.is_crashed_primary &= not node.disk is node.peer_disk is Disk.UP_TO_DATE

    def exchange_states(self) -> None:
        for name, node in self.resources.items():
            if self.is_link_working(name):
                peer = self.resources[node.peer]
                is_unsure = node.resync is Resync.STARTING_SOURCE and peer.disk is Disk.OUTDATED
                self._change(
                    name, is_peer_primary=peer.is_primary, peer_disk=Disk.CONSISTENT if is_unsure else peer.disk
                )
                if peer.disk is Disk.DISKLESS:
                    peer.exposed_generation = self.storages[name].generations.current

    def _leave(self, name: str) -> None:
        """Disconnect by agreement. If there is a primary, the other side becomes Outdated, and nothing is suspended."""
        other = self.resources[name].peer
        for one, secondary in ((name, other), (other, name)):
            if self.resources[one].is_primary:
                _require(self.resources[one].disk is Disk.UP_TO_DATE, "Need access to UpToDate data")
                if self.resources[secondary].disk in _HAS_DATA:
                    self._change(secondary, disk=Disk.OUTDATED)
                    self._change(one, peer_disk=Disk.OUTDATED)
        self._drop(name, Connection.STANDALONE)
        self._drop(other, Connection.CONNECTING)

    def _drop(self, name: str, connection: Connection) -> None:
        self._abandon_peer(name)
        self._change(name, connection=connection)
        if not self.resources[name].is_suspended:
            self._clear_pending(name)

    def _abandon_peer(self, name: str) -> None:
        node = self.resources[name]
        if node.is_connected and not node.is_abandoned:
            self.resources[node.peer].is_abandoned = True

    def _new_generation(self, name: str) -> None:
        node, storage = self.resources[name], self.storages[name]
        node.needs_new_generation, node.exposed_generation = False, self._unused_number()
        if self._has_disk(name):
            current, _, history = storage.generations
            storage.generations = Generations(node.exposed_generation, current, history)

    def _unused_number(self) -> int:
        generations = [storage.generations for storage in self.storages.values()]
        stored = [number for each in generations for number in (each.current, each.bitmap, *each.history)]
        return 1 + max(0, *stored, *(node.exposed_generation for node in self.resources.values()))

    def _set_size(self, name: str, size: int, *, is_clean: bool = False) -> None:
        self.resources[name].size = size
        storage = self.storages[name]
        if self._has_disk(name) or not storage.size:
            if not is_clean:
                storage.out_of_sync |= (1 << size) - (1 << min(size, storage.size))
            storage.out_of_sync &= (1 << size) - 1
            storage.size = size

    def _has_disk(self, name: str) -> bool:
        return self.resources[name].disk is not Disk.DISKLESS

    def _resource(self, name: str) -> Resource:
        _require(name in self.resources, "Unknown resource")
        return self.resources[name]

    # -- writes

    def _submit(self, name: str) -> None:
        node = self.resources[name]
        while node.queued and not node.is_suspended:
            write, node.queued = node.queued[0], node.queued[1:]
            if Disk.UP_TO_DATE not in (node.disk, node.peer_disk):
                self._complete(write, is_stored=False)
                continue
            if self._has_disk(name):
                self._store(name, write)
                self.storages[name].activity_log |= write.bits
            is_mirrored = node.is_connected and node.peer_disk not in (Disk.DISKLESS, Disk.CONSISTENT)
            if is_mirrored or node.pending:
                node.pending += (write,)
            else:
                self._complete_alone(write)

    def _clear_pending(self, name: str) -> None:
        """tl_clear: stop waiting for the peer."""
        node = self.resources[name]
        writes, node.pending = node.pending, ()
        for write in writes:
            self._complete_alone(write)

    def _complete_alone(self, write: Write) -> None:
        is_stored = self.resources[write.node].disk is Disk.UP_TO_DATE
        if is_stored:
            self.storages[write.node].out_of_sync |= write.bits
        self._complete(write, is_stored=is_stored)

    # drbd_server.py replaces the next three methods with real I/O.

    def _store(self, name: str, write: Write) -> None:
        blocks = dict.fromkeys(range(write.block, write.block + write.blocks), write.value)
        data = dict(self.storages[name].data) | blocks
        self.storages[name].data = tuple((block, data[block]) for block in sorted(data) if data[block] is not None)

    def _copy(self, source: str, target: str, block: int) -> None:
        if (value := self.read(source, block)) != self.read(target, block):  # checksums are compared first
            self._store(target, Write(source, block, value))
            self.copied_blocks += 1

    def _complete(self, write: Write, *, is_stored: bool) -> None:
        if is_stored:
            self.acknowledged += (write,)
        else:
            self.failed += (write,)


def _needs_fencing(node: Resource) -> bool:
    return node.is_primary and not node.is_connected and node.peer_disk is Disk.UNKNOWN


def _has_lost_peer_data(old: Disk, new: Disk) -> bool:
    if old is Disk.UNKNOWN:
        return new in (Disk.DISKLESS, Disk.OUTDATED)
    return old not in (Disk.DISKLESS, Disk.OUTDATED) and new in (Disk.DISKLESS, Disk.UNKNOWN, Disk.OUTDATED)


def _require(condition: bool, refusal: str) -> None:
    if not condition:
        raise FailedPrecondition(f"`drbdsetup` failed: {refusal}", remedy="See `dmesg | grep drbd` on that node.")
