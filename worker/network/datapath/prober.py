"""Probe the node's peers through each tunnel, answer their probes, and report what does not get through.

If only packets with offloaded checksums are lost, it turns checksum offload off for that tunnel. That reduces
throughput a lot, so it is undone if it does not help. Probes through WireGuard also decide when a plain path changes
over, and carry the notes by which two nodes agree on that and on a new key, without the managers.
"""

import asyncio
import errno
import heapq
import socket
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.log import get_logger
from pyswarm.common.node.addresses import route_source
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.datapath import findings, suspects
from pyswarm.worker.network.datapath.findings import Fault
from pyswarm.worker.network.datapath.handshake_watch import HandshakeWatch
from pyswarm.worker.network.datapath.key_rotation import Heard, key_prefix
from pyswarm.worker.network.datapath.probes import Kind, Note, Probe
from pyswarm.worker.network.datapath.reachability import Reachability
from pyswarm.worker.network.datapath.rounds import Rounds, Verdict, affects_paths, paths_of, tunnels_of
from pyswarm.worker.network.datapath.taps import Tap, tap
from pyswarm.worker.network.model.peer_paths import PathState, PathStates, PeerPath, Tunnel
from pyswarm.worker.network.model.updates import Changeover
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.repair.periodic_repair import repair_periodically

log = get_logger(__name__)

TICK_SECONDS = 1.0

_LOGGED_MAX = 10

_ROUTE_LOOKUPS_MAX = 10

_FRAME_LOST_ERRNOS = (errno.EAGAIN, errno.ENOBUFS)
"""Errors that affect one frame. After any other, the tap is reopened."""


class DataPathProber:
    """Created in the host's network namespace.

    `on_reached` is called with the numbers of the peers that the mesh's tunnel reaches, whenever that set changes.
    `on_unreachable` is called with the paths that new connections should avoid, whenever that set changes.
    `on_changeover` is called with each step of the changeover, until the views have it.
    """

    def __init__(
        self,
        paths: NodePaths,
        data_path: DataPath,
        *,
        on_reached: Callable[[frozenset[int]], Awaitable[None]] | None = None,
        on_unreachable: Callable[[frozenset[PeerPath]], Awaitable[None]] | None = None,
        on_changeover: Callable[[Changeover], Awaitable[None]] | None = None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._on_reached = on_reached
        self._reached: frozenset[int] = frozenset()
        self._on_unreachable = on_unreachable
        self._on_changeover = on_changeover
        self.heard: dict[int, Heard] = {}
        """The latest note from each peer."""
        self._states = PathStates(Views(), data_path)
        self._changing_over: list[Peer] = []
        self._closed: list[Peer] = []
        self._reachability = Reachability()
        self._handshakes = HandshakeWatch(clock)
        self._suspects = suspects.Suspects()
        self._reported_suspects: set[PeerPath] = set()
        self._has_taps = asyncio.Event()
        self._report_lock = asyncio.Lock()
        self._unreachable: frozenset[PeerPath] = frozenset()
        self._isolation: tuple[NetworkTrouble, ...] = ()
        self._paths = paths
        self._data_path = data_path
        self._clock = clock
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="datapath-prober")
        self._views = Views()
        self._has_changes = asyncio.Event()
        self._tunnels: frozenset[Tunnel] = frozenset()
        self._taps: dict[Tunnel, Tap] = {}
        self._taps_lock = asyncio.Lock()
        self._namespace_inode = 0
        self._rounds = Rounds()
        self._offload_trials: dict[Tunnel, PeerPath] = {}
        """The path whose next verdict shows whether turning off a tunnel's offload has helped."""
        self._offload_not_at_fault: set[Tunnel] = set()
        self._problems: tuple[NetworkTrouble, ...] = ()

    async def converge(self, views: Views) -> None:
        self._views, self._states = views, PathStates(views, self._data_path)
        self._has_changes.set()
        await self._close_taps()

    async def follow(self, views: Views, changes: Changes) -> None:
        self._views, self._states = views, PathStates(views, self._data_path)
        if affects_paths(changes):
            self._has_changes.set()
        if any(net.settings.new is None for net in changes.networks):
            await self._close_taps()  # the overlay namespace may be about to be removed

    async def run(self) -> None:
        """Probe the peers until cancelled. It starts at once, because the mesh avoids a peer until it has answered."""
        async with asyncio.TaskGroup() as group:
            suspects_loop = repair_periodically(
                self._probe_suspects, interval_seconds=suspects.CHECK_SECONDS, part="unanswered connections"
            )
            group.create_task(suspects_loop, name="probe-suspects")
            await repair_periodically(
                self._tick_if_needed, interval_seconds=TICK_SECONDS, part="the data path to other nodes", at_once=True
            )

    async def _probe_suspects(self) -> None:
        """Return once no connection is unanswered, and no peer is avoided because of one."""
        while not self._taps:
            self._has_taps.clear()
            await self._has_taps.wait()
        while True:
            waited_seconds = self._handshakes.read(self._taps, self._views, self._states)
            candidates = {path for path in (*waited_seconds, *self._suspects.avoided) if self._can_suspect(path)}
            for path in self._suspects.examine(waited_seconds, among=candidates):
                self._send(path.tunnel, Probe(Kind.SMALL, self._views.place.number, path.number))
            if self._suspects.avoided != self._reported_suspects:
                await self._report_reachability()
            if not candidates:
                return
            await asyncio.sleep(suspects.PROBE_SECONDS)

    def _can_suspect(self, path: PeerPath) -> bool:
        return self._rounds.has(path) and path.tunnel in self._taps and path not in self._reachability.unreachable

    async def _tick_if_needed(self) -> None:
        while not self._tunnels and not self._closed and not self._views.peers:
            self._has_changes.clear()
            await self._has_changes.wait()
        await self.tick()

    async def tick(self) -> None:
        """Process received probes, send those that are due, and evaluate the results."""
        if self._has_changes.is_set():
            self._has_changes.clear()
            self._update_paths()
        async with self._taps_lock:
            await self._open_taps()
            for tunnel in list(self._taps):
                self._receive(tunnel)
                await self._repair_checksums(tunnel)
        now = self._clock.monotonic()
        for path, kinds in self._rounds.attempts(now):
            self._reachability.record_probe(path)
            if path.tunnel not in self._taps:
                # The peer is not at fault, and the component that failed to create the tunnel reports why.
                self._rounds.restart(path, now + TICK_SECONDS)
            for kind in kinds:
                probe = Probe(kind, self._views.place.number, path.number)
                self._send(path.tunnel, probe, self._rounds.target_of(path).full_bytes)
        self._update_problems()
        if self._on_reached is not None and self._rounds.reached_in_mesh != self._reached:
            self._reached = frozenset(self._rounds.reached_in_mesh)
            await self._on_reached(self._reached)
        self._update_isolation()
        await self._report_reachability()
        if self._changing_over:
            await self._advance_changeover()

    def _update_paths(self) -> None:
        self._tunnels = tunnels_of(self._views, self._data_path)
        self._rounds.set_paths(paths_of(self._views, self._data_path), self._clock.monotonic())
        self._reachability.retain(self._rounds.paths())
        states = [(peer, self._states.of(peer)) for peer in self._views.peers.values()]
        self._changing_over = [peer for peer, state in states if state.accepts_plain and state.accepts_encrypted]
        self._closed = [peer for peer, state in states if state is PathState.CLOSED]
        self.heard = {number: heard for number, heard in self.heard.items() if number in self._views.peers}

    def encrypted_peers(self) -> set[int]:
        """Return the numbers of the peers to which this node may currently send traffic through WireGuard."""
        encrypted = (path for path in self._rounds.paths() if path.tunnel is Tunnel.ENCRYPTED)
        return {path.number for path in encrypted if not self._is_trial(path)}

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return self._problems

    def isolation(self) -> tuple[NetworkTrouble, ...]:
        """Return why this node's own data path counts as broken; empty while it reaches any peer."""
        return self._isolation

    async def remove_everything(self) -> None:
        await self.converge(Views())

    async def close(self) -> None:
        await self._close_taps()
        self._thread.shutdown()

    # -- taps

    async def _open_taps(self) -> None:
        namespace = self._paths.overlay_namespace
        old_inode, self._namespace_inode = self._namespace_inode, 0
        with suppress(FileNotFoundError):
            self._namespace_inode = namespace.stat().st_ino
        for tunnel in list(self._taps):
            if tunnel not in self._tunnels or (tunnel is not Tunnel.MESH and old_inode != self._namespace_inode):
                self._close_tap(tunnel)
        loop = asyncio.get_running_loop()
        for tunnel in sorted(self._tunnels - self._taps.keys()):
            open_tap = partial(tap, tunnel)
            try:
                new_tap = await loop.run_in_executor(
                    self._thread, open_tap if tunnel is Tunnel.MESH else partial(namespaces.within, namespace, open_tap)
                )
            except OSError as error:
                log.debug("failed to open a packet socket on a tunnel", tunnel=tunnel.name, reason=str(error))
                continue
            if new_tap is not None:
                self._taps[tunnel] = new_tap
                self._has_taps.set()
                loop.add_reader(new_tap.fileno(), self._receive, tunnel)

    async def _close_taps(self) -> None:
        async with self._taps_lock:
            for tunnel in list(self._taps):
                self._close_tap(tunnel)

    def _close_tap(self, tunnel: Tunnel) -> None:
        if (old_tap := self._taps.pop(tunnel, None)) is not None:
            asyncio.get_running_loop().remove_reader(old_tap.fileno())
            old_tap.close()

    def _send(self, tunnel: Tunnel, probe: Probe, full_bytes: int = 0) -> None:
        if tunnel is Tunnel.ENCRYPTED and (peer := self._views.peers.get(probe.receiver)) is not None:
            probe = probe._replace(note=Note(self._states.of(peer).sends_encrypted, key_prefix(peer.next_key)))
        try:
            if tunnel in self._taps:
                self._taps[tunnel].send(probe, full_bytes=full_bytes)
        except OSError as error:
            if error.errno not in _FRAME_LOST_ERRNOS:
                self._close_tap(tunnel)

    def _receive(self, tunnel: Tunnel) -> None:
        try:
            received = list(self._taps[tunnel].received()) if tunnel in self._taps else []
        except OSError:
            self._close_tap(tunnel)
            return
        for probe in received:
            if probe.receiver != self._views.place.number:
                continue
            if tunnel is Tunnel.ENCRYPTED and probe.sender in self._views.peers:
                self.heard[probe.sender] = Heard(probe.note, self._clock.monotonic())
            if probe.is_answer:
                self._rounds.answered(PeerPath(tunnel, probe.sender), probe.kind, self._clock.monotonic())
                self._reachability.record_answer(PeerPath(tunnel, probe.sender))
                self._suspects.record_answer(PeerPath(tunnel, probe.sender))
            else:
                self._rounds.record_peer_probe(PeerPath(tunnel, probe.sender))
                self._send(tunnel, probe.answer())

    # -- reactions to the verdicts

    async def _advance_changeover(self) -> None:
        heard = (peer for peer in self._changing_over if peer.number in self.heard)
        switched = [peer for peer in heard if self.heard[peer.number].note.has_switched]
        step = self._states.advanced(passed=self._rounds.open_through_wireguard(), switched=switched)
        if step is not None and self._on_changeover is not None:
            await self._on_changeover(step)

    def _is_trial(self, path: PeerPath) -> bool:
        return path.tunnel is Tunnel.ENCRYPTED and self._rounds.target_of(path).state is PathState.TRIAL

    def _numbers_on_encrypted_paths(self, paths: Iterable[PeerPath]) -> set[int]:
        return {path.number for path in paths if self._rounds.target_of(path).state.sends_encrypted}

    def _update_isolation(self) -> None:
        silent = self._reachability.silent
        # A blocked trial must not take the node out of service.
        probed = [path for path in self._rounds.paths() if not self._is_trial(path)] if silent else []
        self._isolation = tuple(
            findings.isolation_problems(
                probed,
                silent,
                port=self._views.place.port,
                address_remedy=self._address_remedy(silent),
                encrypted_peers=self._numbers_on_encrypted_paths(probed),
            )
        )

    async def _report_reachability(self) -> None:
        async with self._report_lock:
            self._reported_suspects = set(self._suspects.avoided)
            # A path that loses large or offloaded packets answers small probes, but connections hang on it too.
            paths = (*self._reachability.unreachable, *self._rounds.faults, *self._reported_suspects)
            await self._report_unreachable(frozenset(filter(self._rounds.has, paths)))

    async def _report_unreachable(self, unreachable: frozenset[PeerPath]) -> None:
        # On an encrypted path, all networks share the fate of the encrypted tunnel.
        on_encrypted = self._numbers_on_encrypted_paths(path for path in unreachable if path.tunnel is Tunnel.ENCRYPTED)
        unreachable |= {PeerPath(Tunnel.OVERLAY, number) for number in on_encrypted}
        if unreachable == self._unreachable:
            return
        newly_unreachable = filter(self._rounds.has, unreachable - self._unreachable)
        if lost := [path for path in newly_unreachable if not self._is_trial(path)]:
            log.warning("new connections avoid unreachable nodes where possible", nodes=self._describe(lost))
        if recovered := [path for path in self._unreachable - unreachable if self._rounds.has(path)]:
            log.info("nodes are reachable again", nodes=self._describe(recovered))
        if self._on_unreachable is not None:
            await self._on_unreachable(unreachable)
        self._unreachable = unreachable

    def _address_remedy(self, silent: Iterable[PeerPath]) -> str:
        """Look up the routes to a few silent peers, to tell a wrong address from a closed port."""
        own_address, sources = self._data_path.address, {}
        for path in heapq.nsmallest(_ROUTE_LOOKUPS_MAX, silent):
            peer = self._rounds.target_of(path).peer
            if (":" in peer.address) == (":" in own_address):
                try:
                    sources[peer] = route_source(peer.address)
                except OSError:
                    sources[peer] = ""
        return findings.wrong_address_remedy(own_address, sources)

    def _describe(self, paths: Iterable[PeerPath]) -> str:
        names = sorted(f"{self._rounds.target_of(path).peer.hostname} ({path.tunnel.name.lower()})" for path in paths)
        return ", ".join(names[:_LOGGED_MAX]) + (" and more" if len(names) > _LOGGED_MAX else "")

    async def _repair_checksums(self, tunnel: Tunnel) -> None:
        corrupted = [
            path for path, v in self._rounds.faults.items() if path.tunnel is tunnel and v is Verdict.CHECKSUMS
        ]
        if (path := self._offload_trials.get(tunnel)) is not None:
            verdict = self._rounds.verdict_of(path) if self._rounds.has(path) else Verdict.PEER_SILENT
            if verdict is not None:
                del self._offload_trials[tunnel]
            if verdict not in (None, Verdict.OPEN, Verdict.ONLY_SMALL):
                self._offload_not_at_fault.add(tunnel)
                await self._set_offload(tunnel, is_on=True)
        elif not corrupted:
            self._offload_not_at_fault.discard(tunnel)
        elif tunnel in self._taps and self._taps[tunnel].offloads and tunnel not in self._offload_not_at_fault:
            self._offload_trials[tunnel] = corrupted[0]
            await self._set_offload(tunnel, is_on=False)
            for path in corrupted:
                self._rounds.restart(path, self._clock.monotonic())

    async def _set_offload(self, tunnel: Tunnel, *, is_on: bool) -> None:
        try:
            if tunnel in self._taps:
                switch = partial(self._taps[tunnel].offload, is_on=is_on)
                await asyncio.get_running_loop().run_in_executor(self._thread, switch)
        except OSError as error:
            log.warning("failed to change a tunnel's checksum offload", tunnel=tunnel.name, reason=str(error))

    def _update_problems(self) -> None:
        views = self._views
        own_entries = (view.peers.get(views.place.number) for view in (views.mesh, *views.networks.values()))
        hostname = next((peer.hostname for peer in own_entries if peer is not None), "") or socket.gethostname()
        own = Peer(views.place.number, hostname, self._data_path.address, can_encrypt=self._data_path.can_encrypt)
        faults = (Fault(path.tunnel, v, self._rounds.target_of(path)) for path, v in self._rounds.faults.items())
        unanswered = (path for path, v in self._rounds.faults.items() if v in (Verdict.PEER_SILENT, Verdict.NO_ANSWERS))
        remedy = self._address_remedy(unanswered)
        problems = findings.problems_of(faults, own=own, port=views.place.port, address_remedy=remedy)
        problems += findings.closed_path_problems(self._closed, own=own)
        taps = (device for tunnel, device in self._taps.items() if tunnel not in self._offload_trials)
        if names := [device.name for device in taps if not device.offloads]:
            problems.append(findings.offload_disabled_problem(own, names))
        for problem in problems:
            if problem not in self._problems:
                log.warning(problem.what, remedy=problem.remedy)
        self._problems = tuple(problems)
