"""Read from the kernel how long connections to each peer have been unanswered. suspects.py draws the conclusions."""

from collections.abc import Mapping

from pyswarm.common.clock import Clock
from pyswarm.worker.network.datapath.suspects import mesh_paths_to, overlay_paths_to, unanswered_since
from pyswarm.worker.network.datapath.taps import Tap
from pyswarm.worker.network.model.handshakes import ANSWERED, ASKED, MESH_TABLE, OVERLAY_TABLE
from pyswarm.worker.network.model.peer_paths import PathStates, PeerPath, Tunnel
from pyswarm.worker.network.model.views import Views


class HandshakeWatch:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._overlay_waits: dict[str, float] = {}
        self._mesh_waits: dict[str, float] = {}

    def read(self, taps: Mapping[Tunnel, Tap], views: Views, states: PathStates) -> dict[PeerPath, float]:
        """Return the longest wait on each path that has an unanswered connection, in seconds. Raises OSError."""
        overlay_tap = taps.get(Tunnel.OVERLAY) or taps.get(Tunnel.ENCRYPTED)
        self._overlay_waits = self._waits(overlay_tap, OVERLAY_TABLE, self._overlay_waits)
        self._mesh_waits = self._waits(taps.get(Tunnel.MESH), MESH_TABLE, self._mesh_waits)

        waits = [(overlay_paths_to(address, views, states), since) for address, since in self._overlay_waits.items()]
        waits += [(mesh_paths_to(address), since) for address, since in self._mesh_waits.items()]

        now = self._clock.monotonic()
        waited_seconds: dict[PeerPath, float] = {}
        for paths, since in waits:
            for path in paths:
                waited_seconds[path] = max(now - since, waited_seconds.get(path, 0.0))
        return waited_seconds

    def _waits(self, tap: Tap | None, table_name: str, previous: Mapping[str, float]) -> dict[str, float]:
        if tap is None or not (asked_at := self._times(tap, table_name, ASKED)):
            return {}
        return unanswered_since(previous, asked_at=asked_at, answered_at=self._times(tap, table_name, ANSWERED))

    def _times(self, tap: Tap, table_name: str, set_name: str) -> dict[str, float]:
        ages = tap.handshake_ages(table_name, set_name)
        now = self._clock.monotonic()
        return {address: now - age for address, age in ages.items()}
