"""Single-flight transfers of layers: of the pulls that need a layer, one fetches and unpacks it while the others wait.

This covers registries and other nodes alike. A waiting pull takes over when the transfer fails, and starts a second
transfer when the first cannot be relied on (`must_wait`). What is transferred, and how, is left to `registry/pull.py`
and `exchange.py`.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

PEERS = "other nodes"
"""The source of every peer-to-peer transfer. The source of any other transfer is its registry's name."""
FIRST_BYTE_SECONDS = 1.0
WINDOW_SECONDS = 2.0
WINDOW_BYTES = 1_000_000
"""A transfer that receives fewer bytes in WINDOW_SECONDS is slow."""
REPORT_SECONDS = 0.2


@dataclass(frozen=True)
class TransferState:
    """Progress of a transfer. Its speed is measured since `window_at`, when `window_bytes` had been received."""

    source: str
    window_at: float
    window_bytes: int = 0
    received_bytes: int = 0
    is_unpacking: bool = False

    def after(self, received_bytes: int, now: float) -> "TransferState":
        """Return the state after a total of `received_bytes` have arrived."""
        if not self.received_bytes or received_bytes - self.window_bytes >= WINDOW_BYTES:
            return replace(self, received_bytes=received_bytes, window_at=now, window_bytes=received_bytes)
        return replace(self, received_bytes=received_bytes)


def must_wait(source: str, other: TransferState, now: float) -> bool:
    """Whether a pull from `source` waits for another transfer of the same layer, instead of starting its own."""
    if other.is_unpacking or source == other.source != PEERS:
        return True
    if not other.received_bytes:
        # Each image spreads through its own tree of peers, so a peer that has sent nothing may be waiting for this
        # node.
        return now - other.window_at < FIRST_BYTE_SECONDS
    # The worker replaces slow peers itself. A slow registry must delay only the pulls that depend on it.
    return source == other.source or now - other.window_at < WINDOW_SECONDS


class LayerTransfers:
    """The transfers in progress on this node, by chain id."""

    def __init__(self) -> None:
        self._transfers: dict[str, list[Transfer]] = {}
        self._ended = asyncio.Event()

    async def wait_for_turn(
        self, chain_id: str, source: str, is_stored: Callable[[], bool]
    ) -> AsyncGenerator[TransferState]:
        """Yield the progress of the transfer that the caller waits for, until the layer is stored or it is the
        caller's turn. The caller must then `claim` the layer before its next `await`.
        """
        reported = None
        while not is_stored():
            now = asyncio.get_running_loop().time()
            states = [item.state for item in self._transfers.get(chain_id, ()) if must_wait(source, item.state, now)]
            if not states:
                return
            furthest = max(states, key=lambda state: (state.is_unpacking, state.received_bytes))
            if furthest != reported:
                reported = furthest
                yield furthest
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout(REPORT_SECONDS):
                    await self._ended.wait()

    @contextmanager
    def claim(self, chain_id: str, source: str) -> Iterator["Transfer"]:
        """Register a transfer, for which other pulls of the layer then wait."""
        competing = self._transfers.setdefault(chain_id, [])
        transfer = Transfer(source, competing)
        competing.append(transfer)
        try:
            yield transfer
        finally:
            competing.remove(transfer)
            if not competing:
                del self._transfers[chain_id]
            self._ended.set()
            self._ended = asyncio.Event()


class Transfer:
    """One attempt to fetch and store a layer. `competing` lists all transfers of that layer, including this one."""

    def __init__(self, source: str, competing: list["Transfer"]) -> None:
        self.state = TransferState(source, asyncio.get_running_loop().time())
        self._competing = competing
        self._deadline: asyncio.Timeout | None = None
        self._is_interrupted = False

    async def run(self, store_layer: Callable[[], Awaitable[None]]) -> bool:
        """Run `store_layer`. Return False if a competing transfer interrupted it; the caller must then wait again."""
        if self._is_interrupted:
            return False
        try:
            async with asyncio.timeout(None) as deadline:
                self._deadline = deadline
                await store_layer()
        except TimeoutError:
            if deadline.expired():
                return False
            raise
        finally:
            self._deadline = None
        for other in self._competing:
            other._interrupt()
        return True

    def note_received(self, total_bytes: int) -> None:
        """Record progress. The first bytes interrupt the competing transfers that have received nothing yet."""
        if not total_bytes or self._is_interrupted:
            return
        is_first = not self.state.received_bytes
        self.state = self.state.after(total_bytes, asyncio.get_running_loop().time())
        for other in self._competing if is_first else ():
            if not (other.state.received_bytes or other.state.is_unpacking):
                other._interrupt()

    def note_unpacking(self) -> None:
        self.state = replace(self.state, is_unpacking=True)

    def _interrupt(self) -> None:
        if self._deadline is not None and not self._is_interrupted:
            self._deadline.reschedule(asyncio.get_running_loop().time())
        self._is_interrupted = True
