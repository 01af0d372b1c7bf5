"""Make the host's other firewalls (Docker, ufw, firewalld) forward containers' traffic.

A packet must pass every firewall of a host. Docker and ufw drop forwarded packets that none of their rules accept, so
no container would reach the outside, and no client a published port. Our rules are appended to their chain and accept
only undecided packets: what their own rules reject stays rejected. The rules are written with `iptables`, which knows
where and in which form these firewalls keep theirs.

firewalld rejects traffic from unknown interfaces, even between containers, and has no chain for others to append to. So
the bridges and the mesh's device are added to its trusted zone, as for any container engine, unless the administrator
has put them into another zone. A reload of firewalld undoes that.

A host without these programs has no such firewall.
"""

import shutil
import subprocess
from collections.abc import Collection, Iterable, Sequence

from pyswarm.common.log import get_logger
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.network.host.plan import BRIDGE, FAMILIES, IPV4, IPV6, LOCAL_BRIDGE_GROUP, MESH, SYNC_TUNNEL, Family

log = get_logger(__name__)

_BRIDGE_RULES = (
    ("FORWARD", "-i", BRIDGE, "-j", "ACCEPT"),
    # Replies and published ports; nothing else is reachable through this host.
    ("FORWARD", "-o", BRIDGE, "-m", "conntrack", "--ctstate", "RELATED,ESTABLISHED,DNAT", "-j", "ACCEPT"),
)
_RESOLVER_RULE = ("INPUT", "-i", BRIDGE, "-d", "127.0.0.0/8", "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT")
"""DNS queries, which our rules redirect to the host's resolver."""

_MESH_RULES = tuple(
    ("FORWARD", path, MESH, "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT") for path in ("-i", "-o")
)
_LOCAL_BRIDGE_RULES = tuple(
    # Our own table filters what enters local bridges. Matching their device group avoids one rule per bridge.
    ("FORWARD", "-m", "devgroup", group, str(LOCAL_BRIDGE_GROUP), *matches, "-j", "ACCEPT")
    for group, matches in (
        ("--src-group", ()),
        ("--dst-group", ("-m", "conntrack", "--ctstate", "RELATED,ESTABLISHED,DNAT")),
    )
)
_RULES = {
    (BRIDGE, IPV4): (*_BRIDGE_RULES, _RESOLVER_RULE),
    (BRIDGE, IPV6): _BRIDGE_RULES,
    (MESH, IPV4): _MESH_RULES,
    (MESH, IPV6): _MESH_RULES,
    # The tunnel's own table admits only DRBD.
    (SYNC_TUNNEL, IPV4): (("INPUT", "-i", SYNC_TUNNEL, "-j", "ACCEPT"), ("OUTPUT", "-o", SYNC_TUNNEL, "-j", "ACCEPT")),
}
_LOCK_WAIT_SECONDS = 10
"""How long to wait for the xtables lock."""

_FIREWALLD = Table("inet", "firewalld")
_ZONE = "--zone=trusted"


class OtherFirewalls:
    """The other firewalls' rules for one of our links. Methods block briefly, and succeed if there is no firewall."""

    def __init__(self, packet_filter: PacketFilter, link: str) -> None:
        self._filter = packet_filter
        self._link = link
        self._refused_rules = ""
        """firewalld's rules at the time it refused to trust the link. The request is retried once they change."""

    def add_rules(self, families: Iterable[Family]) -> None:
        """Add any missing rules that let containers' packets through."""
        for family in families:
            _add_missing(family, _RULES.get((self._link, family), ()))
        rules = self._firewalld_rules()
        if rules and not self._is_named_in(rules) and rules != self._refused_rules:
            succeeded = _run("firewall-cmd", _ZONE, f"--add-interface={self._link}")
            self._refused_rules = "" if succeeded else rules

    def remove_rules(self) -> None:
        for family in FAMILIES:
            _remove_present(family, _RULES.get((self._link, family), ()))
        if self._is_named_in(self._firewalld_rules()):
            _run("firewall-cmd", _ZONE, f"--remove-interface={self._link}", may_fail=True)

    def _is_named_in(self, rules: str) -> bool:
        """nft quotes interface names. A bridge's name may also be part of another's, or of a zone's."""
        return f'"{self._link}"' in rules

    def _firewalld_rules(self) -> str:
        """Return firewalld's rules, or "" if it is not running."""
        return self._filter.run(f"list table {_FIREWALLD}") if _FIREWALLD in self._filter.tables() else ""


class LocalBridgeFirewalls:
    """`OtherFirewalls` for the bridges of local networks. iptables is slow, and only runs for the first bridge."""

    def __init__(self, packet_filter: PacketFilter) -> None:
        self._filter = packet_filter
        self._families: set[Family] = set()
        self._zones: dict[str, OtherFirewalls] = {}

    def update(self, bridges: Collection[str], families: Collection[Family], *, recheck: bool) -> None:
        """Make the firewalls pass these bridges' packets. With `recheck`, earlier changes are verified."""
        for name in self._zones.keys() - set(bridges):
            self._zones.pop(name).remove_rules()
        if recheck:
            self._families.clear()
        for family in set(families) - self._families if bridges else ():
            _add_missing(family, _LOCAL_BRIDGE_RULES)
            self._families.add(family)
        for name in bridges:
            if recheck or name not in self._zones:
                self._zones.setdefault(name, OtherFirewalls(self._filter, name)).add_rules(())

    def remove_rules(self) -> None:
        self.update((), (), recheck=True)
        for family in FAMILIES:
            _remove_present(family, _LOCAL_BRIDGE_RULES)


def allow_marked_connections(mark: int) -> None:
    """Make the firewalls forward the mesh's connections to Docker Engine nodes. firewalld does so anyway."""
    _add_missing(IPV4, [_mark_rule(mark)])


def disallow_marked_connections(mark: int) -> None:
    _remove_present(IPV4, [_mark_rule(mark)])


def _mark_rule(mark: int) -> tuple[str, ...]:
    is_marked = ("-m", "connmark", "--mark", f"{mark:#x}/{mark:#x}")
    return ("FORWARD", *is_marked, "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT")


def _add_missing(family: Family, rules: Iterable[Sequence[str]]) -> None:
    for rule in rules:
        if not _iptables(family, "-C", rule, may_fail=True):
            _iptables(family, "-A", rule)


def _remove_present(family: Family, rules: Iterable[Sequence[str]]) -> None:
    for rule in rules:
        if _iptables(family, "-C", rule, may_fail=True):
            _iptables(family, "-D", rule)


def _iptables(family: Family, action: str, rule: Sequence[str], *, may_fail: bool = False) -> bool:
    return _run(f"{family.nft_name}tables", "-w", str(_LOCK_WAIT_SECONDS), action, *rule, may_fail=may_fail)


def _run(name: str, *arguments: str, may_fail: bool = False) -> bool:
    """Return whether the command succeeded. For `iptables -C`, that means that the rule exists."""
    program = shutil.which(name)
    if program is None:
        return False
    command = [program, *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0 and not may_fail:
        log.warning(
            "failed to update the host's firewall; it may drop container traffic",
            command=" ".join(command),
            reason=result.stderr,
        )
    return result.returncode == 0
