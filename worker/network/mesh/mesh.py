"""Apply the mesh's state to the kernel: device, tables, other firewalls, and conntrack entries.

Methods block briefly: call them from one thread. After a failure, the next call does a full resync.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.worker.kernel import dumps, scripts, sysctls
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.datapath.tunnel import ANY_ADDRESS, TunnelEnd
from pyswarm.worker.network.host import listeners
from pyswarm.worker.network.host.forwarding import OtherFirewalls
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX
from pyswarm.worker.network.host.plan import IPV6, MESH
from pyswarm.worker.network.host.ports import OpenPorts, Port
from pyswarm.worker.network.host.stale_flows import TrackedFlows
from pyswarm.worker.network.mesh import rules
from pyswarm.worker.network.mesh.device import DeviceConfig, MeshDevice
from pyswarm.worker.network.mesh.encrypted_tunnel import EncryptedTunnel
from pyswarm.worker.network.mesh.engine_forwarding import EngineForwarding
from pyswarm.worker.network.mesh.engine_ports import has_engine_shares
from pyswarm.worker.network.mesh.forwarded_flows import ForwardedFlows
from pyswarm.worker.network.mesh.rules import EGRESS, LocalNode
from pyswarm.worker.network.mesh.state import MeshState
from pyswarm.worker.network.model.views import Changes, Delta, Views
from pyswarm.worker.network.repair.periodic_repair import log_restored

log = get_logger(__name__)


class Mesh:
    """Acts in the creating thread's namespace. A previous worker's state is kept until the first `converge`."""

    def __init__(
        self,
        rtnl: RtnetlinkSocket,
        packet_filter: PacketFilter,
        flows: TrackedFlows,
        open_ports: OpenPorts,
        *,
        data_path: DataPath,
        mark: int,
        subnets: Callable[[], frozenset[IPv4Network]],
        publishes_ipv6: bool,
        observe_forwarding: Callable[[], None],
        overlay_namespace: Path,
    ) -> None:
        self.problems: tuple[NetworkTrouble, ...] = ()
        """Replaced atomically, so that other threads may read it."""
        self._rule_counts = dumps.RuleCounts()
        self._filter = packet_filter
        self._open_ports = open_ports
        self._data_path = data_path
        self._mark = mark
        self._subnets = subnets
        self._publishes_ipv6 = publishes_ipv6
        self._observe_forwarding = observe_forwarding
        self._routes_to_peers = in_user_namespace()
        self._device = MeshDevice(rtnl)
        self._encrypted = EncryptedTunnel(rtnl, overlay_namespace)
        self._forwarded = ForwardedFlows(flows, mark)
        self._engines = EngineForwarding(packet_filter, flows, address=data_path.address, mark=mark)
        self._other_firewalls = OtherFirewalls(packet_filter, MESH)
        self._views: Views | None = None
        self._applied: tuple[MeshState, DeviceConfig] | None = None
        self._needs_resync = False
        self._reached: frozenset[int] | None = None
        self._unreachable: frozenset[int] = frozenset()
        self._proxy_ports: frozenset[Port] = frozenset()

    def converge(self, views: Views) -> None:
        """Do a full resync with `views`, without interrupting traffic."""
        self._views, self._applied, self.problems = views, None, ()
        with self._changing():
            state = MeshState(
                views.place,
                self._data_path,
                can_ipv6=sysctls.has_ipv6(),
                publishes_ipv6=self._publishes_ipv6,
                changeover=views.changeover,
            )
            if self._reached is not None:
                state.set_reached(self._reached)
            state.set_unreachable(self._unreachable)
            state.set_proxy_ports(self._proxy_ports)
            tables = dumps.tables()
            exists = self._device.exists() or any(table in tables for table in rules.BALANCING_TABLES)
            if self._data_path.address and 0 < views.place.number <= NUMBER_MAX:
                shares, peers = views.mesh.shares.values(), views.mesh.peers.values()
                state.apply([Delta(None, share) for share in shares], [Delta(None, peer) for peer in peers])
            self._engines.converge(state.engine_ports, tables)
            if (state.peers or state.engine_ports) and (views.mesh.shares or (exists and self._forwarded.are_open())):
                self._set_up(state, tables)
            elif exists:
                self._tear_down()
            self.problems = state.problems() + _node_number_problems(views)

    def follow(self, views: Views, changes: Changes) -> None:
        """Apply `changes`, which led to `views`."""
        is_first, self._views = self._views is None, views
        if is_first or self._needs_resync or changes.place is not None:
            self.converge(views)
        elif changes.shares or changes.mesh_peers:
            if self._applied is not None:
                self._try_or_converge(partial(self._follow, views, changes))
            elif (
                changes.mesh_peers
                or any(number != views.place.number for number in views.mesh.peers)
                or has_engine_shares(changes)
            ):
                self.converge(views)

    def set_local_tasks(self, tasks: dict[Port, int]) -> None:
        """Record how many local tasks have these ports open. A failure is only logged, and `resync` repairs it."""

        def change(state: MeshState) -> None:
            for port, count in tasks.items():
                state.set_local_tasks(port, count)

        self._update_slots(change, "failed to update this node's task counts in the routing mesh")

    def set_proxy_ports(self, ports: frozenset[Port]) -> None:
        """Set the ports of this node's proxy tasks, which are preferred to other nodes'. A failure is only logged."""
        if ports != self._proxy_ports:
            self._proxy_ports = ports
            message = "failed to update the ports of this node's proxy in the routing mesh"
            self._update_slots(lambda state: state.set_proxy_ports(ports), message)

    def set_reached(self, reached: frozenset[int]) -> None:
        """Set the peers that answer through the tunnel; until the first call, all do. A failure is only logged."""
        self._reached = reached
        message = "failed to update the reachable nodes in the routing mesh"
        self._update_slots(lambda state: state.set_reached(reached), message)

    def set_unreachable(self, nodes: frozenset[int]) -> None:
        """Skip these peers for the ports that are also served elsewhere. A failure is only logged."""
        self._unreachable = nodes
        message = "failed to take unreachable nodes out of the routing mesh"
        self._update_slots(lambda state: state.set_unreachable(nodes), message)

    def _update_slots(self, change: Callable[[MeshState], set[Port] | None], failure_message: str) -> None:
        """Apply `change` to a mesh that is set up. `change` returns the ports whose flows may have become stale."""
        if self._applied is None or self._needs_resync:
            return
        state, _ = self._applied
        try:
            with self._changing():
                affected_ports = change(state)
                self._filter.run_each(state.slots.script())
                self._forwarded.flush_stale(state, affected_ports or ())
        except (SwarmError, OSError) as error:
            log.warning(failure_message, reason=str(error))

    def invalidate(self) -> None:
        """Make the next call compare everything and rewrite the tables."""
        self._needs_resync = True

    def resync(self, *, have_rules_changed: bool) -> None:
        """Repair changes by other programs, recheck the host's listeners, and shut down after the last connection."""
        if self._views is None:
            return
        if self._needs_resync:
            self.converge(self._views)
        elif self._applied is not None:
            self._try_or_converge(partial(self._resync, self._views, have_rules_changed=have_rules_changed))
        else:
            self._engines.resync((), have_rules_changed=have_rules_changed)

    def remove_everything(self) -> None:
        self._views, self._applied, self.problems = None, None, ()
        self._tear_down()
        self._engines.remove_everything()

    def _set_up(self, state: MeshState, tables: frozenset[scripts.Table]) -> None:
        # IPv6 connections may outlast the last IPv6 share.
        config = self._device_config(state, had_ipv6=rules.table_of(IPV6) in tables)
        local_node = self._local_node(state)
        for port, count in self._open_ports.counts().items():
            state.set_local_tasks(port, count)
        state.exclude(listeners.listening_ports())
        state.slots.script()
        if state.peers:
            self._device.converge(config, _plain_peers(state))
            if state.paths.uses_wireguard:
                self._encrypted.converge(config.end, state.peers.values())
            self._observe_forwarding()
            self._other_firewalls.add_rules(config.families)
            egress = partial(
                rules.egress,
                local_node=local_node,
                families=config.families,
                peers=state.peers,
                encrypted_peers=_encrypted_numbers(state, state.peers.values()),
            )
            steps = scripts.replacement(EGRESS, egress, tables)
        else:  # all other nodes use Docker Engine
            self._remove_tunnel(tables)
            steps = []
        for family in config.families:
            table_script = partial(state.slots.table_script, family=family, chains=rules.chains(family, local_node))
            steps += scripts.replacement(rules.table_of(family), table_script, tables)
        self._filter.run_each(*steps)
        if not state.paths.uses_wireguard:
            self._encrypted.remove()
        self._rule_counts = dumps.RuleCounts(
            [*([EGRESS] if state.peers else []), *map(rules.table_of, config.families)]
        )
        self._applied = state, config
        self._forwarded.flush_all_stale(state, config.families)

    def _remove_tunnel(self, tables: frozenset[scripts.Table]) -> None:
        if EGRESS in tables or self._device.exists():
            self._filter.run_each(scripts.removal_with_shadows([EGRESS], tables))
            self._other_firewalls.remove_rules()
            self._forwarded.delete_all()
            self._encrypted.remove()
            self._device.remove()

    def _follow(self, views: Views, changes: Changes) -> bool:
        assert self._applied is not None
        state, config = self._applied
        if state.has_moved(changes.shares):
            return False
        had_peers, old_mtu = bool(state.peers), state.mtu
        difference = state.apply(changes.shares, changes.mesh_peers)
        if bool(state.peers) != had_peers or not (state.peers or state.engine_ports):
            return False
        if state.mtu != old_mtu or self._device_config(state, had_ipv6=config.end.has_ipv6) != config:
            return False
        if has_engine_shares(changes):
            self._engines.extend(state.engine_ports)
        toggled = state.exclude(listeners.listening_ports()) if difference.newly_remote else set()
        lines = partial(rules.peer_lines, table=EGRESS, local_node=self._local_node(state), families=config.families)
        removed = lines("delete", peers=[old.number for old, new in difference.peers if old and not new])
        added = lines("add", peers=[new.number for old, new in difference.peers if new and not old])
        self._device.follow(
            Delta(old and _on_plain(state, old), new and _on_plain(state, new)) for old, new in difference.peers
        )
        encryption = self._follow_encrypted(state, difference.peers) if state.paths.uses_wireguard else ""
        self._filter.run_each(removed + added + encryption + state.slots.script())
        if difference.lost:
            self._forwarded.flush_all_stale(state, config.families)
        else:
            new_udp_ports = {port for port in difference.newly_remote if port.unbound.protocol == "udp"}
            self._forwarded.flush_stale(state, difference.withdrawn | new_udp_ports | toggled)
        self.problems = state.problems()
        return bool(views.mesh.shares) or self._forwarded.are_open()

    def _follow_encrypted(self, state: MeshState, deltas: list[Delta[Peer]]) -> str:
        """Update the encrypted tunnel, and return the script that sends these peers' frames to it."""
        self._encrypted.follow(deltas)
        before = _encrypted_numbers(state, (old for old, _ in deltas))
        after = _encrypted_numbers(state, (new for _, new in deltas))
        removed = rules.encrypted_peer_lines("delete", EGRESS, before - after)
        return removed + rules.encrypted_peer_lines("add", EGRESS, after - before)

    def _resync(self, views: Views, *, have_rules_changed: bool) -> bool:
        assert self._applied is not None
        state, config = self._applied
        if not (views.mesh.shares or self._forwarded.are_open()) or config.subnets != self._subnets():
            return False
        differences = self._device.differences(config, _plain_peers(state)) if state.peers else []
        if state.peers and state.paths.uses_wireguard:
            differences += self._encrypted.differences(list(state.peers.values()))
        if have_rules_changed and not self._rule_counts.is_intact():
            differences.append("nftables rules of the routing mesh")
        if differences:
            self.converge(views)
            log_restored(differences)
            return True
        if state.peers:
            log_restored(self._device.set_sysctls(config))
            if have_rules_changed:
                self._other_firewalls.add_rules(config.families)
        self._engines.resync(state.engine_ports, have_rules_changed=have_rules_changed)
        toggled = state.exclude(listeners.listening_ports())
        self._filter.run_each(state.slots.script())
        self._forwarded.flush_stale(state, toggled)
        self.problems = state.problems()
        return True

    def _try_or_converge(self, attempt: Callable[[], bool]) -> None:
        """Try an incremental change; do a full resync if it declines or fails."""
        assert self._views is not None
        try:
            if attempt():
                return
        except (SwarmError, OSError) as error:
            log.warning("failed to update the routing mesh: setting it up again", reason=str(error))
        self.converge(self._views)

    def _tear_down(self) -> None:
        self._filter.run_each(scripts.removal_with_shadows(rules.BALANCING_TABLES, dumps.tables()))
        self._other_firewalls.remove_rules()
        self._forwarded.delete_all()
        self._encrypted.remove()
        self._device.remove()

    def _device_config(self, state: MeshState, *, had_ipv6: bool) -> DeviceConfig:
        place = state.place
        mtu = max(state.mtu, rules.DEVICE_MTU_MIN)
        end = TunnelEnd(
            place.number,
            self._data_path.address,
            place.port,
            mtu,
            state.has_ipv6 or had_ipv6,
            loops_back=state.paths.uses_wireguard,
        )
        return DeviceConfig(end, self._mark, self._subnets(), self._routed_peers(state) or ())

    def _local_node(self, state: MeshState) -> LocalNode:
        return LocalNode(
            state.place.number,
            self._data_path.address,
            self._mark,
            state.tcp_mtu,
            self._routed_peers(state),
            state.paths.uses_wireguard,
        )

    def _routed_peers(self, state: MeshState) -> tuple[Peer, ...] | None:
        """They are part of the device's config, so any change to one of them leads to a full resync."""
        if not self._routes_to_peers:
            return None
        return tuple(Peer(number, address=state.peers[number].address) for number in sorted(state.peers))

    @contextmanager
    def _changing(self) -> Iterator[None]:
        self._needs_resync = True
        try:
            yield
        except (SwarmError, OSError) as error:
            message, remedy = (error.message, error.remedy) if isinstance(error, SwarmError) else (str(error), "")
            remedy = remedy or "The node retries every few seconds; see the worker's log."
            self.problems = (NetworkTrouble(f"failed to set up the routing mesh: {message}", remedy),)
            raise
        self._needs_resync = False


def _plain_peers(state: MeshState) -> list[Peer]:
    return [_on_plain(state, peer) for peer in state.peers.values()]


def _on_plain(state: MeshState, peer: Peer) -> Peer:
    """Return a peer for the mesh's own device, which cannot reach it on an encrypted path, even without rules."""
    return peer if state.paths.of(peer).accepts_plain else replace(peer, address=ANY_ADDRESS)


def _encrypted_numbers(state: MeshState, peers: Iterable[Peer | None]) -> set[int]:
    return {peer.number for peer in peers if peer is not None and state.paths.of(peer).sends_encrypted}


def _node_number_problems(views: Views) -> tuple[NetworkTrouble, ...]:
    if views.place.number <= NUMBER_MAX or not views.mesh.shares:
        return ()
    message = f"this node has the number {views.place.number}, and the routing mesh supports at most {NUMBER_MAX}"
    return (NetworkTrouble(message, "Remove unused nodes with `pyswarm node rm`, then rejoin this node."),)
