"""IP address allocation (IPAM) for tasks: round-robin, with a queue of tasks that wait for a free address (pure).

The store records who holds an address and rejects a second holder. This table adds what the store cannot know: which
address is next, which are allocated but not yet written, and which are quarantined after release because clients may
still send to them. It follows store events, so an allocation costs the same however full the network is. A network is
loaded only when the first task needs an address on it, so tasks without networks cost nothing.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from pyswarm.manager.core.allocator.hosts import address_to_int, hosts_of, int_to_address, no_address_reason
from pyswarm.manager.core.allocator.network_usage import tasks_on
from pyswarm.manager.store.kinds import KINDS_BY_NAME, addresses_held
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.networks import BUILT_IN, NetworkReference
from pyswarm.proto.model.objects import Network, Task
from pyswarm.proto.model.reasons import ReasonCode, Why, known_reason
from pyswarm.proto.model.states import TaskState

QUARANTINED_MAX: Final = 16_384
"""An address leaves quarantine once this many others were freed after it. This bounds memory use in a large subnet."""


def full_network_name(task: Task) -> str:
    """Return the name of the full network that a task waits for; "" if there is none."""
    if task.state is not TaskState.PENDING:
        return ""
    reason = known_reason(task.status.reason)
    return reason.args["network"] if reason.code == ReasonCode.NO_ADDRESS else ""


class _AddressPool:
    """The allocation order of one network's addresses: one pass through all, then in the order they were freed."""

    def __init__(self, snapshot: Snapshot, network: Network) -> None:
        self.network = network
        self.hosts = hosts_of(network)
        self.full_reason = no_address_reason(network)
        self.ready: OrderedDict[str, None] = OrderedDict()
        """Free and not yet allocated."""
        self.unwritten: dict[str, str] = {}
        """The task id of each address that is allocated, but whose write has not yet been confirmed by a store event.
        """
        self.quarantined: OrderedDict[str, None] = OrderedDict()
        self.waiting: OrderedDict[str, None] = OrderedDict()
        """Ids of the tasks that wait for an address."""
        span = self.hosts.span
        start = self._recover_position(snapshot, network)
        self._first_pass: Iterator[int] = chain(range(start, span.stop), range(span.start, start))

    def _recover_position(self, snapshot: Snapshot, network: Network) -> int:
        """Rebuild the quarantine from the task history, and return where the previous leader would have continued."""
        span = self.hosts.span
        uses = [(t, a) for t in tasks_on(snapshot, network.id) for a in t.addresses if address_to_int(a) in span]
        for _, address in sorted((task.version, address) for task, address in uses if task.state.is_terminal):
            self.quarantine(address)
        newest = max(((task.created_at, address_to_int(address)) for task, address in uses), default=None)
        return span.start if newest is None else newest[1] + 1

    def belongs_to(self, network: Network) -> bool:
        """Whether this pool was made for `network`, and not for an earlier or later one with the same id."""
        return (network.created_at, network.subnets) == (self.network.created_at, self.network.subnets)

    def quarantine(self, address: str) -> None:
        self.quarantined[address] = None
        self.quarantined.move_to_end(address)

    def prepare(self, snapshot: Snapshot, count: int) -> int:
        """Make `count` addresses ready, or all that are free; return how many are ready."""
        # A service or a container may have taken one since it was found.
        while taken := [address for address in islice(self.ready, count) if snapshot.holder_of(address)]:
            for address in taken:
                del self.ready[address]
        while len(self.ready) < count and (address := self._next()):
            # Events lag behind snapshots: an address may be allocated again before the event that frees it arrives.
            if not snapshot.holder_of(address) and address not in self.unwritten:
                self.ready[address] = None
        return min(count, len(self.ready))

    def allocate(self, task_id: str) -> str:
        address, _ = self.ready.popitem(last=False)
        self.unwritten[address] = task_id
        return address

    def _next(self) -> str:
        if len(self.quarantined) <= QUARANTINED_MAX:
            for number in self._first_pass:
                if number not in self.hosts.reserved and (address := int_to_address(number)) not in self.quarantined:
                    return address
        return self.quarantined.popitem(last=False)[0] if self.quarantined else ""


class AddressTable:
    """Address pools of all networks. The scheduler owns the table and passes it every store event."""

    def __init__(self) -> None:
        self._pools: dict[str, _AddressPool] = {}
        self._by_prefix: dict[int, dict[int, _AddressPool]] = {}
        """The same pools, by the number of host bits of their subnet and then by its prefix."""
        self._waiting_on: dict[str, _AddressPool] = {}
        """The pool that a task is queued for, by task id."""
        self._pools_to_retry: dict[_AddressPool, None] = {}
        """Pools that have waiting tasks and may have a free address."""

    # -- the scheduler's decisions

    def available(
        self, snapshot: Snapshot, references: Sequence[NetworkReference], count: int
    ) -> tuple[int, NetworkReference]:
        """Return how many tasks, up to `count`, can get an address on all these networks, and the scarcest network."""
        scarcest = references[0]
        for reference in references:
            if reference.network_id not in BUILT_IN:
                pool = self._pool(snapshot, reference.network_id)
                if (free := 0 if pool is None else pool.prepare(snapshot, count)) < count:
                    count, scarcest = free, reference
        return count, scarcest

    def allocate(self, task: Task, network_ids: Sequence[str]) -> tuple[str, ...]:
        """Allocate the addresses of one task. `available` must have counted it."""
        if task.identity is None:
            return tuple([self._pools[id].allocate(task.id) for id in network_ids])
        own = task.identity.addresses
        return tuple([own.get(id) or self._pools[id].allocate(task.id) for id in network_ids])

    def enqueue(self, snapshot: Snapshot, reference: NetworkReference, tasks: Sequence[Task]) -> Why:
        """Queue tasks for a network that is full; return why they wait."""
        pool = self._pool(snapshot, reference.network_id)
        if pool is None:
            return f"network {reference.network_name} was removed"
        for task in tasks:
            self._dequeue(task.id)
            pool.waiting[task.id] = None
            self._waiting_on[task.id] = pool
        return pool.full_reason

    def release_unwritten(self, task: Task) -> None:
        """Free the addresses that were allocated for a task but not written."""
        self._clear_unwritten(task)
        self._free(task.addresses)

    def release_unwritten_of(self, task_ids: Collection[str]) -> None:
        """Like `release_unwritten`, after a decision that failed before it returned the tasks with their addresses."""
        for pool in self._pools.values():
            for address in [address for address, id in pool.unwritten.items() if id in task_ids]:
                del pool.unwritten[address]
                self._free([address])

    def is_queued(self, task_id: str) -> bool:
        return task_id in self._waiting_on

    @property
    def has_freed_addresses(self) -> bool:
        """Whether `dequeue_ready` may return a task."""
        return bool(self._pools_to_retry)

    def dequeue_ready(self, snapshot: Snapshot) -> list[str]:
        """Dequeue as many tasks as there are freed addresses, and return their ids."""
        ids: list[str] = []
        for pool in list(self._pools_to_retry):
            # The pool stays marked until the addresses are used up, because the dequeued tasks may find no node.
            next_ids = list(islice(pool.waiting, pool.prepare(snapshot, len(pool.waiting))))
            if not next_ids:
                del self._pools_to_retry[pool]
            ids += next_ids
        for id in ids:
            self._dequeue(id)
        return ids

    # -- store events

    def task_changed(self, old: Task | None, new: Task | None) -> None:
        """Apply a change of a task. `old` is None for a creation, `new` for a deletion."""
        if not self._pools:
            return
        task = new or old
        if task is not None and (new is None or new.state is not TaskState.PENDING or not new.is_wanted):
            self._dequeue(task.id)
        if new is not None and new.addresses and (old is None or not old.addresses):
            self._clear_unwritten(new)
        if old is not None and (new is None or new.state.is_terminal):
            self._free(addresses_held(old))

    def other_changed(self, event: Event) -> None:
        """Apply a change of a network, a service or an attachment."""
        claims = KINDS_BY_NAME[event.kind].claims
        if not self._pools or claims is None:
            return
        if not isinstance(event.object, Network):
            old_addresses = () if event.old is None else claims.of(event.old)
            new_addresses = () if event.action == "delete" else claims.of(event.object)
            self._free([address for address in old_addresses if address not in new_addresses])
        elif event.action == "delete" and (pool := self._pools.get(event.object.id)) and pool.belongs_to(event.object):
            self._drop_pool(event.object.id)

    # -- internals

    def _pool(self, snapshot: Snapshot, network_id: str) -> _AddressPool | None:
        network = snapshot.find(Network, network_id)
        if network is None:
            return None
        pool = self._pools.get(network_id)
        # The proxy's network keeps its id when it is created again, and the event of its deletion may be outstanding.
        if pool is None or not pool.belongs_to(network):
            self._drop_pool(network_id)
            pool = self._pools[network_id] = _AddressPool(snapshot, network)
            bits, prefix = _prefix_of(network)
            self._by_prefix.setdefault(bits, {})[prefix] = pool
        return pool

    def _drop_pool(self, network_id: str) -> None:
        if (pool := self._pools.pop(network_id, None)) is not None:
            bits, prefix = _prefix_of(pool.network)
            if self._by_prefix[bits].get(prefix) is pool:
                del self._by_prefix[bits][prefix]

    def _pools_of(self, address: str) -> list[_AddressPool]:
        """Return the pools that contain an address. There are two until an earlier network's deletion event arrives."""
        number = address_to_int(address)
        candidates = (pools.get(number >> bits) for bits, pools in self._by_prefix.items())
        return [p for p in candidates if p is not None and number in p.hosts.span and number not in p.hosts.reserved]

    def _clear_unwritten(self, task: Task) -> None:
        for address in task.addresses:
            for pool in self._pools_of(address):
                if pool.unwritten.get(address) == task.id:
                    del pool.unwritten[address]

    def _free(self, addresses: Sequence[str]) -> None:
        for address in addresses:
            for pool in self._pools_of(address):
                pool.quarantine(address)
                if pool.waiting:
                    self._pools_to_retry[pool] = None

    def _dequeue(self, task_id: str) -> None:
        if (pool := self._waiting_on.pop(task_id, None)) is not None:
            del pool.waiting[task_id]


def _prefix_of(network: Network) -> tuple[int, int]:
    address, _, length = network.subnets[0].subnet.partition("/")
    bits = 32 - int(length)
    return bits, address_to_int(address) >> bits
