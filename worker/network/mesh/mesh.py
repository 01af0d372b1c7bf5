"""Apply the mesh's state to the kernel: device, tables, other firewalls, and conntrack entries.

Methods block briefly: call them from one thread. After a failure, the next call does a full resync.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from ipaddress import IPv4Network

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.worker.network import dumps, scripts
from pyswarm.worker.network.looking import log_restored
from pyswarm.worker.network.machine import listeners, routing_switches
from pyswarm.worker.network.machine.forwarding import OtherFirewalls
from pyswarm.worker.network.machine.plan import IPV6, MESH
from pyswarm.worker.network.machine.ports import OpenPorts, Port
from pyswarm.worker.network.machine.tracked import Tracked
from pyswarm.worker.network.mesh import rules
from pyswarm.worker.network.mesh.device import Device, Shape
from pyswarm.worker.network.mesh.handed import Handed
from pyswarm.worker.network.mesh.picture import Picture
from pyswarm.worker.network.mesh.rules import EGRESS, Seat
from pyswarm.worker.network.mesh.ways import NUMBER_MAX
from pyswarm.worker.network.nft import PacketFilter
from pyswarm.worker.network.tunnel import End
from pyswarm.worker.network.views import Changes, Turn, Views

log = get_logger(__name__)


class Mesh:
    """In the namespace of the thread that makes it. Until the first `converge` a predecessor's work stays as it is."""

    def __init__(
        self,
        packet_filter: PacketFilter,
        tracked: Tracked,
        own: OpenPorts,
        *,
        data_path: DataPath,
        mark: int,
        subnets: Callable[[], frozenset[IPv4Network]],
    ) -> None:
        self.troubles: tuple[NetworkTrouble, ...] = ()
        """Replaced whole, so that other threads may read it."""
        self._written = dumps.Census()
        self._filter, self._own, self._data_path, self._mark, self._subnets = (
            packet_filter,
            own,
            data_path,
            mark,
            subnets,
        )
        self._device = Device()
        self._handed = Handed(tracked)
        self._others = OtherFirewalls(packet_filter, MESH)
        self._views: Views | None = None
        self._in_force: tuple[Picture, Shape] | None = None
        self._is_in_doubt = False
        self._reached: frozenset[int] | None = None
        self._unreachable: frozenset[int] = frozenset()

    def converge(self, views: Views) -> None:
        """Do a full resync with `views`, without interrupting traffic."""
        self._views, self._in_force, self.troubles = views, None, ()
        with self._changing():
            picture = Picture(views.place, self._data_path, can_ipv6=routing_switches.has_ipv6())
            if self._reached is not None:
                picture.count_reached(self._reached)
            picture.set_unreachable(self._unreachable)
            listed = dumps.tables()
            is_there = self._device.is_there() or any(table in listed for table in rules.TABLES)
            if self._data_path.address and 0 < views.place.number <= NUMBER_MAX:
                shares, peers = views.mesh.shares.values(), views.mesh.peers.values()
                picture.take([Turn(None, share) for share in shares], [Turn(None, peer) for peer in peers])
            if picture.peers and (views.mesh.shares or (is_there and self._handed.are_open())):
                self._set_up(picture, listed)
            elif is_there:
                self._take_down()
            self.troubles = picture.troubles() + _of_number(views)

    def follow(self, views: Views, changes: Changes) -> None:
        """Do what `changes`, which led to `views`, ask for."""
        is_first, self._views = self._views is None, views
        if is_first or self._is_in_doubt or changes.place is not None:
            self.converge(views)
        elif changes.shares or changes.mesh_peers:
            if self._in_force is not None:
                self._or_converge(partial(self._follow, views, changes))
            elif changes.mesh_peers or any(number != views.place.number for number in views.mesh.peers):
                self.converge(views)

    def count_own(self, tasks: dict[Port, int]) -> None:
        """Record how many tasks have these ports open on this node. A failure affects only the mesh; `resync` repairs
        it.
        """
        if self._in_force is None or self._is_in_doubt:
            return
        picture, _ = self._in_force
        try:
            with self._changing():
                for port, count in tasks.items():
                    picture.count_own(port, count)
                self._run(picture.slots.script())
        except (SwarmError, OSError) as error:
            log.warning("the routing mesh cannot count this node's tasks now", reason=str(error))

    def count_reached(self, reached: frozenset[int]) -> None:
        """Take in which peers answer through the tunnel; until the first call, all count. Fails as `count_own`."""
        self._reached = reached
        if self._in_force is None or self._is_in_doubt:
            return
        picture, _ = self._in_force
        try:
            with self._changing():
                picture.count_reached(reached)
                self._run(picture.slots.script())
        except (SwarmError, OSError) as error:
            log.warning("the routing mesh cannot heed which nodes answer now", reason=str(error))

    def set_unreachable(self, nodes: frozenset[int]) -> None:
        """Skip these peers for the ports that are also served elsewhere. Fails as `count_own`."""
        self._unreachable = nodes
        if self._in_force is None or self._is_in_doubt:
            return
        picture, _ = self._in_force
        try:
            with self._changing():
                affected_ports = picture.set_unreachable(nodes)
                self._run(picture.slots.script())
                self._handed.mend(picture, affected_ports)
        except (SwarmError, OSError) as error:
            log.warning("failed to take unreachable nodes out of the routing mesh", reason=str(error))

    def invalidate(self) -> None:
        """Make the next call compare everything and rewrite the tables."""
        self._is_in_doubt = True

    def look(self, *, have_rules_changed: bool) -> None:
        """Repair changes by other programs, recheck the host's listeners, and shut down after the last connection."""
        if self._views is None:
            return
        if self._is_in_doubt:
            self.converge(self._views)
        elif self._in_force is not None:
            self._or_converge(partial(self._look, self._views, have_rules_changed=have_rules_changed))

    def remove_everything(self) -> None:
        self._views, self._in_force, self.troubles = None, None, ()
        self._take_down()

    def close(self) -> None:
        self._device.close()

    def _set_up(self, picture: Picture, listed: frozenset[scripts.Table]) -> None:
        # Connections over IPv6 may outlast the last share for it.
        shape = self._shape(picture, had_ipv6=rules.table_of(IPV6) in listed)
        seat = self._seat(picture)
        for port, count in self._own.counts().items():
            picture.count_own(port, count)
        picture.leave_out(listeners.listened_on())
        picture.slots.script()
        self._device.converge(shape, list(picture.peers.values()))
        self._others.let_through(shape.families)
        egress = partial(rules.egress, seat=seat, families=shape.families, peers=picture.peers)
        steps = scripts.replacement(EGRESS, egress, listed)
        for family in shape.families:
            whole = partial(picture.slots.whole, family=family, chains=rules.chains(family, seat))
            steps += scripts.replacement(rules.table_of(family), whole, listed)
        for step in steps:
            self._filter.run(step)
        self._written = dumps.Census([EGRESS, *map(rules.table_of, shape.families)])
        self._in_force = picture, shape
        self._handed.mend_all(picture, shape.families)

    def _follow(self, views: Views, changes: Changes) -> bool:
        assert self._in_force is not None
        picture, shape = self._in_force
        found = picture.take(changes.shares, changes.mesh_peers)
        if not picture.peers or self._shape(picture, had_ipv6=shape.end.has_ipv6) != shape:
            return False
        turned = picture.leave_out(listeners.listened_on()) if found.begun else set()
        lines = partial(rules.peer_lines, table=EGRESS, seat=self._seat(picture), families=shape.families)
        gone = lines("delete", peers=[old.number for old, new in found.peers if old and not new])
        come = lines("add", peers=[new.number for old, new in found.peers if new and not old])
        self._device.follow(found.peers)
        self._run(gone + come + picture.slots.script())
        if found.lost:
            self._handed.mend_all(picture, shape.families)
        else:
            self._handed.mend(
                picture, found.given_up | {port for port in found.begun if port.protocol == "udp"} | turned
            )
        self.troubles = picture.troubles()
        return bool(views.mesh.shares) or self._handed.are_open()

    def _look(self, views: Views, *, have_rules_changed: bool) -> bool:
        assert self._in_force is not None
        picture, shape = self._in_force
        if not (views.mesh.shares or self._handed.are_open()) or shape.subnets != self._subnets():
            return False
        differences = self._device.differences(shape, list(picture.peers.values()))
        if have_rules_changed and not self._written.holds():
            differences.append("nftables rules of the routing mesh")
        if differences:
            self.converge(views)
            log_restored(differences)
            return True
        log_restored(self._device.set_sysctls(shape))
        if have_rules_changed:
            self._others.let_through(shape.families)
        turned = picture.leave_out(listeners.listened_on())
        self._run(picture.slots.script())
        self._handed.mend(picture, turned)
        self.troubles = picture.troubles()
        return True

    def _or_converge(self, attempt: Callable[[], bool]) -> None:
        """Try an incremental change; do a full resync if it declines or fails."""
        assert self._views is not None
        try:
            if attempt():
                return
        except (SwarmError, OSError) as error:
            log.warning("failed to update the routing mesh: setting it up again", reason=str(error))
        self.converge(self._views)

    def _take_down(self) -> None:
        self._run(scripts.removal_for_good(rules.TABLES, dumps.tables()))
        self._others.let_through_no_more()
        self._handed.forget_all()
        self._device.remove()

    def _shape(self, picture: Picture, *, had_ipv6: bool) -> Shape:
        place = picture.place
        end = End(place.number, self._data_path.address, place.port, picture.mtu, picture.has_ipv6 or had_ipv6)
        return Shape(end, self._mark, self._subnets())

    def _seat(self, picture: Picture) -> Seat:
        return Seat(picture.place.number, self._data_path.address, self._mark)

    def _run(self, script: str) -> None:
        if script:
            self._filter.run(script)

    @contextmanager
    def _changing(self) -> Iterator[None]:
        self._is_in_doubt = True
        try:
            yield
        except (SwarmError, OSError) as error:
            what, remedy = (error.message, error.remedy) if isinstance(error, SwarmError) else (str(error), "")
            remedy = remedy or "It is tried again every few seconds; see the worker's log."
            self.troubles = (NetworkTrouble(f"the routing mesh cannot be set up: {what}", remedy),)
            raise
        self._is_in_doubt = False


def _of_number(views: Views) -> tuple[NetworkTrouble, ...]:
    if views.place.number <= NUMBER_MAX or not views.mesh.shares:
        return ()
    what = f"this node has the number {views.place.number}, and the routing mesh supports at most {NUMBER_MAX}"
    return (NetworkTrouble(what, "Remove nodes that are gone with `pyswarm node rm`, then let this one join again."),)
