"""The base class of the servicers that read and write the store."""

from typing import TypedDict

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY, Entropy
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer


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
