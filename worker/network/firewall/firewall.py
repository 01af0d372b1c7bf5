"""Install and repair the firewall's table and its tc filter. Methods block briefly: call them from one thread."""

from collections.abc import Collection
from ipaddress import IPv4Network, ip_address
from pathlib import Path
from typing import NamedTuple

from pyswarm.common import previous_release
from pyswarm.common.log import get_logger
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.proto.errors import Internal
from pyswarm.worker.kernel import dumps, scripts
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.firewall import fail_closed, rules
from pyswarm.worker.network.firewall.ip_forwarding import ForwardingTracker
from pyswarm.worker.network.firewall.metadata import MetadataGrant, allowed_addresses
from pyswarm.worker.network.firewall.private_ports import PrivateAccess
from pyswarm.worker.network.firewall.rules import TABLE, Members, Policy
from pyswarm.worker.network.host.plan import BRIDGE, FAMILIES, IPV4, LOCAL_BRIDGE_GROUP, MESH, Family
from pyswarm.worker.network.host.ports import BoundPort

log = get_logger(__name__)


class FirewallSettings(NamedTuple):
    """The keys of the same names under `[network]` in config.toml."""

    allow_direct_routing: bool = False
    ip_forward_no_drop: bool = False


DEFAULT_FIREWALL = FirewallSettings()

_PREVIOUS_CLOUD_TABLE = scripts.Table("ip", previous_release.CLOUD_TABLE_NAME)

CLOUD_MACHINE_FILE = "cloud-rules.nft"
"""deploy/boot/service.py creates it in the run directory of a machine whose role can read the join tokens.

It is empty. The name is the one that machines have which were upgraded without a reboot.
"""


class Firewall:
    """Create it before anything enables IP forwarding, so that it can tell whether the machine was a router."""

    def __init__(self, packet_filter: PacketFilter, settings: FirewallSettings, *, run: Path, mark: int) -> None:
        self._filter = packet_filter
        self._settings = settings
        self._mark = mark
        self._cloud_machine_file = run / CLOUD_MACHINE_FILE
        self._metadata_grants: Collection[MetadataGrant] = ()
        self._rtnetlink = RtnetlinkSocket()
        self._forwarding = ForwardingTracker(run / "ip-forwarding.json", is_needed=self._forwards)
        self._forwarding.observe()
        self._local_bridges: tuple[int, ...] = ()
        self._bound_ports: frozenset[BoundPort] = frozenset()
        self.private_access = PrivateAccess()
        self._policy: Policy | None = None
        self._members: Members | None = None
        """What the kernel's sets hold; None while the table has to be rewritten."""
        self._rule_counts = dumps.RuleCounts()
        self._generation = 0
        self._has_flowtables = False
        self._tc_filter: fail_closed.FailClosedFilter | None = None
        self._tc_error = ""

    def converge(self, subnets: frozenset[IPv4Network]) -> None:
        """Create or repair the table and the tc filter for a bridge with these subnets; cheap if nothing changed.

        A periodic check has to call this before it enables forwarding again.
        """
        no_transit = self._forwarding.observe()
        if self._settings.ip_forward_no_drop:
            no_transit = frozenset()
        is_cloud_machine = self._cloud_machine_file.exists()
        policy = Policy(subnets, self._mark, self._settings.allow_direct_routing, no_transit, is_cloud_machine)
        if policy != self._policy:
            blocked = sorted(family.nft_name for family in no_transit)
            log.info("firewall policy", allow_direct_routing=policy.allow_direct_routing, transit_blocked=blocked)
            self._policy, self._members = policy, None
        self.restore_table()
        self._converge_tc_filter()

    def restore_table(self) -> None:
        """Call it before restoring another table that lets packets reach containers: it has the metadata rules."""
        if (generation := self._filter.generation()) != self._generation:
            if not self._rule_counts.is_intact():
                log.warning("the node's firewall rules were removed or replaced: restoring them", table=TABLE)
                self._members = None
            self._has_flowtables, self._generation = dumps.has_flowtables(), generation
        self._converge_table()

    def invalidate(self) -> None:
        """Make the next `converge` rewrite the table."""
        self._members = None

    def protect_ports(self, bound_ports: Collection[BoundPort]) -> None:
        """Set the ports that are published on one address."""
        self._bound_ports = frozenset(bound_ports)
        self._converge_table()

    def restrict_ports(self, access: PrivateAccess) -> None:
        """Set the private ports. Call it before such a port opens, and after it has closed."""
        self.private_access = access
        self._converge_table()

    def protect_bridges(self, ifindexes: Collection[int]) -> None:
        """Set the bridges of local networks, which get the tc filter too."""
        if tuple(ifindexes) != self._local_bridges:
            self._local_bridges = tuple(ifindexes)
            self.observe_forwarding()
            self._converge_tc_filter()

    def observe_forwarding(self) -> None:
        """Call it while a link that enabled IPv6 forwarding still exists, or the machine would count as a router."""
        self._forwarding.observe()

    def set_metadata_grants(self, grants: Collection[MetadataGrant]) -> None:
        self._metadata_grants = grants
        self._converge_table()

    def remove(self) -> None:
        """Remove the table, once the bridge is gone.

        The machine would then route for its neighbours, so forwarding that pyswarm enabled is disabled again, unless
        other software has an interface that may depend on it; for IPv6, one with a routable IPv6 address.
        """
        others = {link.ifindex: link.name for link in self._rtnetlink.links() if link.kind in rules.GUEST_LINK_KINDS}
        needed: tuple[Family, ...] = ()
        if others:
            log.info("leaving IP forwarding enabled: other software may need it", interfaces=list(others.values()))
            needed = FAMILIES if self._has_routable_ipv6(others) else (IPV4,)
        if not self._settings.ip_forward_no_drop:
            self._forwarding.disable_own(needed_by_others=needed)
        self._forwarding.forget()
        self._policy, self._members, self._rule_counts = None, None, dumps.RuleCounts()
        self._filter.run_each(scripts.removal_with_shadows([TABLE], dumps.tables()))

    def close(self) -> None:
        """Release descriptors; the table and the filter stay."""
        self._rtnetlink.close()
        if self._tc_filter is not None:
            self._tc_filter.close()
            self._tc_filter = None

    def _converge_table(self) -> None:
        if (policy := self._policy) is None:
            return
        old, new = self._members, self._desired_members()
        new = new._replace(
            metadata_clients=allowed_addresses(self._metadata_grants, was_always_blocked=policy.is_cloud_machine)
        )
        if old == new:
            return
        self._members = None
        if old is None or not self._update_sets(old, new):
            for script in scripts.replacement(TABLE, lambda name: rules.table(name, policy, new), dumps.tables()):
                self._filter.run(script)
            self._add_udp_timeout()
            self._filter.run_each(scripts.removal_with_shadows([_PREVIOUS_CLOUD_TABLE], dumps.tables()))
            self._rule_counts = dumps.RuleCounts([TABLE])
        self._members = new

    def _add_udp_timeout(self) -> None:
        """This is a transaction of its own, because a node works without it and some kernels lack the option."""
        try:
            self._filter.run(rules.udp_timeout_script(TABLE))
        except Internal as error:
            log.warning(
                "idle UDP flows to published ports expire after 30 s: the kernel may lack NF_CONNTRACK_TIMEOUT",
                remedy="Raise the sysctls net.netfilter.nf_conntrack_udp_timeout and nf_conntrack_udp_timeout_stream.",
                reason=str(error),
            )

    def _desired_members(self) -> Members:
        if not self._bound_ports:
            return Members(private=self.private_access)
        bound_ports = rules.interface_bound(self._bound_ports, self._rtnetlink.addresses(), self._rtnetlink.links())
        return Members(bound_ports, self.private_access)

    def _update_sets(self, old: Members, new: Members) -> bool:
        try:
            self._filter.run(rules.update(TABLE, old=old, new=new))
        except Internal as error:
            log.warning("cannot update the node's firewall rules: rewriting them", reason=str(error))
            return False
        return True

    def _converge_tc_filter(self) -> None:
        """The filter is a second line of defence, so a node works without it. A rootless node has no eBPF."""
        if in_user_namespace() or (bridge := self._rtnetlink.state(BRIDGE)) is None:
            return
        reason, ifindexes = "", (bridge.ifindex, *self._local_bridges)
        try:
            if self._has_flowtables:
                reason = "the machine has an nftables flowtable, whose packets bypass the rule that marks them"
                for ifindex in ifindexes:
                    fail_closed.detach(self._rtnetlink, ifindex)
            else:
                self._tc_filter = self._tc_filter or fail_closed.FailClosedFilter(self._mark)
                self._tc_filter.attach(self._rtnetlink, ifindexes)
        except OSError as error:
            reason = str(error)
        if reason and reason != self._tc_error:
            log.warning(
                "no tc filter on the bridge: `nft flush ruleset` would expose containers until the rules are back",
                reason=reason,
            )
        self._tc_error = reason

    def _forwards(self, family: Family) -> bool:
        """Whether pyswarm forwards an IP version. IPv6 counts once a bridge or the mesh has a routable address."""
        if family == IPV4:
            return True
        links = self._rtnetlink.links()
        own_links = {link.ifindex for link in links if link.name in (BRIDGE, MESH) or link.group == LOCAL_BRIDGE_GROUP}
        return self._has_routable_ipv6(own_links)

    def _has_routable_ipv6(self, ifindexes: Collection[int]) -> bool:
        addresses = (ip_address(entry.address) for entry in self._rtnetlink.addresses() if entry.link in ifindexes)
        return any(address.version == 6 and not address.is_link_local for address in addresses)
