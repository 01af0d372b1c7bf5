"""The base class of the servicers that read and write the store."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TypedDict

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.manager.core.operations.defaults import restricting_users
from pyswarm.manager.core.volumes.inventories import has_unreported_nodes
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import STACK_LABEL


class StoreAccess(TypedDict):
    """The arguments that a subclass passes on to `StoreServicer`."""

    store: Store
    writer: Writer
    consensus: Consensus
    clock: Clock
    entropy: Entropy


class StoreServicer:
    def __init__(
        self,
        *,
        store: Store,
        writer: Writer,
        consensus: Consensus,
        clock: Clock = SYSTEM_CLOCK,
        entropy: Entropy = SYSTEM_ENTROPY,
    ) -> None:
        self._store = store
        self._writer = writer
        self._consensus = consensus
        self._clock = clock
        self._entropy = entropy

    async def _read(self) -> Snapshot:
        """Return a snapshot with every write that was acknowledged before this call."""
        await self._consensus.read_barrier()
        return self._store.view

    def _serialized_if(
        self, *, depends_on_others: bool = False, labels: Mapping[str, str] | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Serialize a write if it needs it, or if the `labels` of its object name a stack with a quota."""
        has_quota = labels and restricting_users(self._store.view, labels.get(STACK_LABEL, ""))
        # After a restore, a new service and a node's inventory must see each other, or its volumes are not mounted.
        awaits_inventory = has_unreported_nodes(self._store.view)
        return self._writer.serialized() if depends_on_others or has_quota or awaits_inventory else nullcontext()
