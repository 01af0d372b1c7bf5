"""Turn facts about this node and its connectivity to the managers into findings (pure)."""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address

from pyswarm.cli.doctor.facts import Facts, Finding, Level, Node, Reply, Way
from pyswarm.proto.model.conditions import NodeCondition

SKEW_SECONDS = 2.0
"""From this skew on, users notice that the logs and events of two nodes are out of order."""
SLOW_LOOKUP_SECONDS = 1.0

_SET_CLOCK = "Have chrony or systemd-timesyncd keep the clocks of both machines right."


def node_findings(facts: Facts) -> Iterator[Finding]:
    machine, node = facts.machine, facts.node
    if not machine.is_root:
        return
    found = [Finding("node", "error", *trouble) for trouble in node.troubles]
    if node.role and node.daemons is None:
        found.append(Finding("node", "error", "pyswarmd does not answer", "`systemctl start pyswarmd`"))
    if node.is_locked:
        found.append(Finding("node", "error", "this node's manager is locked", "`pyswarm unlock`"))
    for name, runs in (node.daemons or {}).items():
        if not runs:
            found.append(Finding("node", "error", f"{name} does not run", f"See /var/log/pyswarm/{name}.log."))
    if node.standing is not None and node.standing.state != "ready":
        remedy = "See /var/log/pyswarm/pyswarm-worker.log."
        found.append(Finding("node", "error", f"the managers take this node to be {node.standing.state}", remedy))
    yield from found or [Finding("node", "ok", f"a {node.role}" if node.role else "not part of a cluster")]
    if node.role and machine.starts_at_boot is False:
        yield Finding("boot", "warning", "this node does not come back after a boot", "`systemctl enable pyswarmd`")
    yield from condition_findings(facts.node, facts.other_nodes)
    yield from _address(facts)
    if node.standing is not None:
        yield from (Finding("data-path", "error", *trouble) for trouble in node.standing.troubles)
        if node.standing.lacks:
            message = f"this node cannot be on overlay networks: {node.standing.lacks}"
            yield Finding("data-path", "warning", message, "Boot the distribution's own kernel.")


def condition_findings(node: Node, other_nodes: Iterable[tuple[str, NodeCondition]]) -> Iterator[Finding]:
    stored = node.standing.conditions if node.standing is not None else ()
    own = {condition.type: condition for condition in (*reversed(node.conditions), *stored)}
    findings = [Finding("conditions", "error", own[type].summary, own[type].remedy) for type in sorted(own)]
    for name, condition in other_nodes:
        findings.append(Finding("conditions", "error", f"node {name}: {condition.summary}", condition.remedy))
    yield from findings or [Finding("conditions", "ok", "no node condition was found")]


def _address(facts: Facts) -> Iterator[Finding]:
    has, advertised = facts.machine.addresses, facts.node.advertise_addr
    if advertised and ":" not in advertised and advertised not in has:
        yield Finding(
            "address",
            "warning",
            f"this node is known at {advertised}, and its cards have {', '.join(has) or 'no address'}",
            "Unless a router translates it: `pyswarm node update --advertise-addr ADDRESS self`",
        )
    elif not facts.node.role and len(has) != 1:
        remedy = "Give `--advertise-addr` to init or join." if has else "Bring up a network interface."
        message = f"this machine has {'several addresses: ' + ', '.join(has) if has else 'no IPv4 address for others'}"
        yield Finding("address", "note" if has else "warning", message, remedy)


def way_findings(facts: Facts) -> Iterator[Finding]:
    # A worker needs only one reachable manager; a manager needs all the others.
    has_one = facts.node.role != "manager" and any(_is_open(way) for way in facts.ways)
    if not facts.ways and not facts.node.role:
        yield Finding("tcp", "note", "no way to a manager was tried", "Name one: `pyswarm doctor HOST`")
    for way in facts.ways:
        lost: Level = "warning" if has_one else "error"
        if not way.address:
            remedy = "Check its spelling, /etc/hosts and /etc/resolv.conf, or give its address."
            yield Finding("names", lost, f"no address of {way.name} was found", remedy)
            continue
        yield from _lookup(way)
        yield from _tcp(way, lost, facts)
        # If the machine is unreachable, the other checks add nothing.
        if not {Reply.ANSWERED, Reply.REFUSED}.isdisjoint(way.tcp.values()):
            yield from _layers(way, facts.layers_port)
            yield from _udp(way, is_node=bool(facts.node.role))
            yield from _sizes(way)
            yield from _clock(way)


def _is_open(way: Way) -> bool:
    return way.tcp.get(way.port) is way.tcp.get(way.port + 1) is Reply.ANSWERED


def _lookup(way: Way) -> Iterator[Finding]:
    if ip_address(way.address).is_loopback and way.name != way.address:
        message = f"{way.name} is {way.address} here: this machine itself"
        yield Finding("names", "warning", message, "Correct /etc/hosts, or give the manager's address.")
    if way.lookup_seconds > SLOW_LOOKUP_SECONDS:
        message = f"it took {way.lookup_seconds:.1f} s to find {way.name}"
        yield Finding("names", "warning", message, "Take servers that do not answer out of /etc/resolv.conf.")


def _tcp(way: Way, lost: Level, facts: Facts) -> Iterator[Finding]:
    alike: dict[Reply, list[int]] = {}
    for port, reply in sorted(way.tcp.items()):
        alike.setdefault(reply, []).append(port)
    for reply, ports in alike.items():
        what = f"tcp {', '.join(map(str, ports))} of {way.name}"
        opening = f"Open it to this machine, in the firewalls of both and in the cloud's; see that {way.name} is up."
        is_for_others = ports == [facts.raft_port] and facts.node.role != "manager"
        level: Level = "note" if is_for_others else lost
        who = " (only managers need it)" if is_for_others else ""
        if reply is Reply.ANSWERED:
            yield Finding("tcp", "ok", f"{what} can be reached")
        elif reply is Reply.REFUSED:
            remedy = "See with `pyswarm doctor` there that a manager runs, is not locked, and that no firewall rejects."
            yield Finding("tcp", level, f"{what}: refused{who}", remedy)
        else:
            why = "no answer" if reply is Reply.SILENT else "no route, or barred by a firewall"
            yield Finding("tcp", level, f"{what}: {why}{who}", opening)
    if way.speaks_tls is False:
        message = f"what answers at tcp {way.port + 1} of {way.name} does not finish a manager's handshake"
        yield Finding("tcp", lost, message, "Check the address; `ss -ltnp` there names the program.")


def _layers(way: Way, port: int) -> Iterator[Finding]:
    """A refused connection is fine: a node listens on this port only while it has a service's image."""
    if way.layers in (Reply.SILENT, Reply.BARRED):
        message = f"tcp {port} of {way.name} cannot be reached: images cannot come from that node"
        yield Finding("tcp", "warning", message, f"Open tcp {port} between all nodes, in firewalls and in the cloud.")


def _udp(way: Way, *, is_node: bool) -> Iterator[Finding]:
    for port, reply in sorted(way.udp.items()):
        what, remedy = f"udp {port} of {way.name}", f"Open udp {port} between all nodes, in firewalls and in the cloud."
        if reply is Reply.ANSWERED:
            yield Finding("udp", "ok", f"{what} can be reached")
        elif reply is not Reply.SILENT:
            yield Finding("udp", "error", f"{what}: barred by a firewall", remedy)
        else:
            # A tunnel does not answer anyone but its peers, so it looks the same as a firewall.
            message = f"{what}: no answer, which means a firewall, or that its networks use the port"
            later = "Nodes that share a network probe each other, and this command shows what they find."
            yield Finding("udp", "note" if is_node else "warning", message, f"{remedy} {later}")


def _sizes(way: Way) -> Iterator[Finding]:
    remedy = "Set this machine's MTU to what the network carries, as with `ip link set CARD mtu 1400`, for good."
    outcomes = {"tcp": way.full_tcp_passes, "udp": way.full_udp and way.full_udp is Reply.ANSWERED}
    if way.full_udp is Reply.TOO_LONG:
        message = f"a router on the way to {way.name} takes no packets of {way.mtu} bytes"
        yield Finding("mtu", "warning", message, remedy)
    elif lost := [kind for kind, passes in outcomes.items() if passes is False]:
        message = f"small packets reach {way.name}, and those of {way.mtu} bytes are lost ({', '.join(lost)})"
        yield Finding("mtu", "error", message, remedy)
    elif passing := [kind for kind, passes in outcomes.items() if passes]:
        yield Finding("mtu", "ok", f"packets of {way.mtu} bytes reach {way.name} ({', '.join(passing)})")


def _clock(way: Way) -> Iterator[Finding]:
    if way.is_certificate_valid is False:
        message = f"by this machine's clock the certificate of {way.name} is not valid"
        yield Finding("clock", "error", message, f"{_SET_CLOCK} If they are, see `pyswarm raft status` there.")
    elif way.ahead_seconds is not None and abs(way.ahead_seconds) >= SKEW_SECONDS:
        side = "ahead of" if way.ahead_seconds > 0 else "behind"
        message = f"this machine's clock is {abs(way.ahead_seconds):.0f} s {side} that of {way.name}"
        yield Finding("clock", "warning", message, _SET_CLOCK)
    elif way.ahead_seconds is not None:
        yield Finding("clock", "ok", f"the clock agrees with that of {way.name}")
