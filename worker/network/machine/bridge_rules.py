"""Maintain the bridge's nftables tables: published ports, masquerading, isolation, and rules in other firewalls.

Methods block briefly: call them from one thread. The tables' contents are in plan.py, ports.py and isolation.py.
"""

from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

from pyswarm.proto.codec.name_servers import loopback_resolver
from pyswarm.proto.errors import Internal
from pyswarm.proto.log import get_logger
from pyswarm.worker.network import dumps, scripts
from pyswarm.worker.network.machine import fence, plan, ports
from pyswarm.worker.network.machine.fence import Fenced
from pyswarm.worker.network.machine.forwarding import OtherFirewalls
from pyswarm.worker.network.machine.plan import BRIDGE, FAMILIES, IPV4, Family
from pyswarm.worker.network.machine.ports import Opened, OpenPorts
from pyswarm.worker.network.nft import PacketFilter
from pyswarm.worker.network.scripts import Table

log = get_logger(__name__)

_ALL = (*map(ports.table_of, FAMILIES), *fence.TABLES)


class BridgeRules:
    """The IPv6 and isolation tables exist from the first container that needs them until the next start."""

    def __init__(
        self, packet_filter: PacketFilter, *, subnets: Callable[[], frozenset[IPv4Network]], resolver_file: Path
    ) -> None:
        self.open_ports = OpenPorts()
        self.families: tuple[Family, ...] = (IPV4,)
        self._filter = packet_filter
        self._others = OtherFirewalls(packet_filter, BRIDGE)
        self._subnets = subnets
        self._resolver_file = resolver_file
        self._resolver = ""
        """The host's loopback address to which the current rules redirect containers' DNS queries."""
        self._fenced: dict[str, Fenced] = {}
        self._has_fences = self._has_answering = False
        self._is_in_doubt = True
        self._written = dumps.Census()

    def start(self, opened: Opened, fenced: Mapping[str, Fenced], *, has_ipv6: bool) -> None:
        """Replace a predecessor's rules by ones with the same ports, so that no traffic is interrupted."""
        self.open_ports.change(gone=frozenset(), come=opened)
        self._fenced, self._has_fences = dict(fenced), bool(fenced)
        self._has_answering = not all(each.may_call_out for each in fenced.values())
        self.families = FAMILIES if has_ipv6 else (IPV4,)
        self._others.let_through(self.families)
        self.write_anew()

    def ensure_ipv6(self) -> None:
        if self.families != FAMILIES:
            self.families = FAMILIES
            self._others.let_through(self.families)
            self.write_anew()

    def change_ports(self, *, gone: Opened, come: Opened) -> None:
        self._change(partial(self._filter.run, self.open_ports.change(gone=gone, come=come)))

    def fence(self, task_id: str, fenced: Fenced | None) -> None:
        """Set a container's isolation rules, or remove them with None."""
        had = self._fenced.pop(task_id, None)
        if fenced is not None:
            self._fenced[task_id] = fenced
            self._is_in_doubt |= not self._has_fences or not (fenced.may_call_out or self._has_answering)
            self._has_fences = True
            self._has_answering |= not fenced.may_call_out
        if had != fenced:
            self._change(partial(self._filter.commit, fence.change(gone=had, come=fenced)))

    def write_anew(self) -> None:
        """Replace all tables."""
        self._is_in_doubt, self._resolver = True, self._machines_resolver()
        listed, wanted = dumps.tables(), self._wanted()
        steps = [step for table, whole in wanted.items() for step in scripts.replacement(table, whole, listed)]
        steps.append(scripts.removal_for_good([table for table in _ALL if table not in wanted], listed))
        for step in filter(None, steps):
            self._filter.run(step)
        self._is_in_doubt, self._written = False, dumps.Census(wanted)

    def look(self, *, have_rules_changed: bool) -> bool:
        """Restore what others have removed, and follow the machine to another resolver; return whether it did."""
        is_stale = self._is_in_doubt or self._machines_resolver() != self._resolver
        if have_rules_changed and not self._written.holds():
            log.warning("the node's nftables rules were removed: restoring them")
            is_stale = True
        if is_stale:
            self.write_anew()
        if have_rules_changed:
            self._others.let_through(self.families)
        return is_stale

    def remove_everything(self) -> None:
        if script := scripts.removal_for_good(_ALL, dumps.tables()):
            self._filter.run(script)
        self._others.let_through_no_more()

    def _wanted(self) -> dict[Table, Callable[[Table], str]]:
        found: dict[Table, Callable[[Table], str]] = {}
        for family in self.families:
            chains = plan.chains(family, self._subnets(), resolver=self._resolver)
            found[ports.table_of(family)] = partial(self.open_ports.whole, family=family, chains=chains)
        if self._has_fences:
            whole = partial(fence.whole, containers=self._fenced.values(), has_answering=self._has_answering)
            found |= dict.fromkeys(fence.TABLES, whole)
        return found

    def _change(self, do: Callable[[], object]) -> None:
        """Make a change that counts on the tables being as they were left, or else replace them."""
        if not self._is_in_doubt:
            try:
                do()
            except Internal as error:
                log.warning("failed to update the node's nftables rules: rewriting them", reason=str(error))
            else:
                return
        self.write_anew()

    def _machines_resolver(self) -> str:
        try:
            return loopback_resolver(self._resolver_file.read_text(errors="replace"))
        except FileNotFoundError:
            return ""
