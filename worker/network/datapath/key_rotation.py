"""Replace the WireGuard key of this node's paths when the managers ask, without interrupting any of them.

1. The node makes its next key, and the managers pass the public half to its peers.
2. Each peer accepts that key beside the current one, and says so in its probes.
3. When all have, the node uses the next key. A peer follows once it has seen a handshake with it (wireguard.py).

Only the first step needs the managers. A peer that has lost them never learns the key, so the node waits for it.
"""

import asyncio
import base64
from collections.abc import Awaitable, Callable, Container, Mapping
from typing import NamedTuple, Protocol

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.log import get_logger
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.datapath.keys import PathKeys
from pyswarm.worker.network.datapath.probes import KEY_PREFIX_BYTES, Note
from pyswarm.worker.network.model.tunnel_addressing import key_address
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.repair.periodic_repair import repair_periodically

log = get_logger(__name__)

CHECK_SECONDS = 1.0

LISTEN_SECONDS = 15.0
"""How long to wait at least, so that a worker that has just started has heard from the peers that it does not probe."""

REMEMBER_SECONDS = 600.0
"""How long a peer that is marked down counts as running after its last probe."""

REPORT_SECONDS = 120.0
"""How long a rotation may wait for a peer to accept the next key before that is a problem."""


class Heard(NamedTuple):
    note: Note
    at: float


class Probes(Protocol):
    @property
    def heard(self) -> Mapping[int, Heard]: ...

    def encrypted_peers(self) -> Container[int]: ...


class KeyRotation:
    """Implements `views.Follower`. `apply_key` gives the stored key to the device."""

    def __init__(
        self,
        paths: NodePaths,
        data_path: DataPath,
        probes: Probes,
        *,
        apply_key: Callable[[], Awaitable[None]],
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self.has_new_keys = asyncio.Event()
        """Set when the managers must get the node's description again."""
        self.problems: tuple[NetworkTrouble, ...] = ()
        self._paths = paths
        self._data_path = data_path
        self._probes = probes
        self._apply_key = apply_key
        self._clock = clock
        self._views = Views()
        self._finished_generation: int | None = None
        self._is_due = asyncio.Event()
        self._waiting_since: float | None = None

    async def converge(self, views: Views) -> None:
        self._views = views
        if (
            self._data_path.public_key
            and views.place.number
            and views.place.key_generation != self._finished_generation
        ):
            self._is_due.set()

    async def follow(self, views: Views, _changes: Changes) -> None:
        await self.converge(views)

    async def run(self) -> None:
        await repair_periodically(self._step_when_due, interval_seconds=CHECK_SECONDS, part="the WireGuard key")

    async def _step_when_due(self) -> None:
        await self._is_due.wait()
        await self.step()

    async def step(self) -> None:
        """Take the next step of the rotation, if it is possible now."""
        stored = await asyncio.to_thread(keys.path_keys, self._paths)
        generation = self._views.place.key_generation
        if stored.next:
            await self._switch_if_accepted(stored)
        elif stored.generation != generation:  # it is lower after the managers were restored from a backup
            await asyncio.to_thread(self._store_next_key, stored, generation)
            self.has_new_keys.set()
        else:
            self._finished_generation = generation
            self._is_due.clear()

    def _store_next_key(self, stored: PathKeys, generation: int) -> None:
        current = following = stored.rotated or keys.private_key(self._paths)
        while _source_address(following) == _source_address(current):
            following = keys.new_private_key()
        keys.store_path_keys(self._paths, PathKeys(generation, stored.rotated, following))

    async def _switch_if_accepted(self, stored: PathKeys) -> None:
        now = self._clock.monotonic()
        if self._waiting_since is None:
            self._waiting_since = now
        waited_seconds = now - self._waiting_since

        heard = self._probes.heard
        peers = peers_in_use(self._views, self._probes.encrypted_peers(), heard, now=now)
        unaware = unaware_peers(peers, heard, next_key=keys.public_key(stored.next))
        self.problems = (_waiting_problem(unaware),) if unaware and waited_seconds > REPORT_SECONDS else ()
        # If both ends of a path changed at once, each would call the other's former key. So lower numbers go first.
        is_others_turn = any(peer.next_key and peer.number < self._views.place.number for peer in peers)
        if unaware or is_others_turn or waited_seconds < LISTEN_SECONDS:
            return

        await asyncio.to_thread(keys.store_path_keys, self._paths, PathKeys(stored.generation, rotated=stored.next))
        await self._apply_key()
        log.info("rotated the WireGuard key", generation=stored.generation)
        self._waiting_since = None
        self.has_new_keys.set()


def peers_in_use(views: Views, probed: Container[int], heard: Mapping[int, Heard], *, now: float) -> list[Peer]:
    """Return the peers that may exchange encrypted traffic with this node. One that is marked down may still do so."""
    recent = {number for number, latest in heard.items() if now - latest.at < REMEMBER_SECONDS}
    return [peer for number, peer in views.peers.items() if number in probed or number in recent]


def unaware_peers(peers: list[Peer], heard: Mapping[int, Heard], *, next_key: str) -> list[Peer]:
    prefix = key_prefix(next_key)
    return [peer for peer in peers if peer.number not in heard or heard[peer.number].note.next_key != prefix]


def key_prefix(public_key: str) -> bytes:
    """Return what stands for a key in a `Note`."""
    return base64.b64decode(public_key)[:KEY_PREFIX_BYTES]


def _source_address(private_key: bytes) -> str:
    return key_address(0, base64.b64decode(keys.public_key(private_key)))


def _waiting_problem(unaware: list[Peer]) -> NetworkTrouble:
    name = min(peer.hostname or peer.address for peer in unaware)
    return NetworkTrouble(
        f"the rotation of this node's WireGuard key waits for {name}, which has not accepted the next key",
        f"Traffic continues with the current key. Reconnect {name} to the managers, or run `pyswarm node rm {name}`.",
    )
