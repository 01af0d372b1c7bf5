"""Turn facts about this node and its connectivity to the managers into findings (pure)."""

from collections.abc import Iterable, Iterator

from pyswarm.cli.doctor.facts import Facts, ManagerProbe, Node, Reply
from pyswarm.cli.doctor.machine_findings import kernel_remedy
from pyswarm.cli.library.path_checks.facts import Finding, Level
from pyswarm.cli.library.path_checks.path_findings import checked_peers, path_findings
from pyswarm.cli.view.cluster.unreachable_managers import readdress_command
from pyswarm.common.rules.silent_nodes import SILENT_REMEDY
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.model.conditions import RESTART_REQUIRED, NodeCondition

SKEW_SECONDS = 2.0
"""With this much clock skew, users notice that the logs and events of two nodes are out of order."""
SLOW_LOOKUP_SECONDS = 1.0

_SET_CLOCK = "Synchronize the clocks of both machines with chrony or systemd-timesyncd."
_CORRECT_MANAGER_FIRST = "Correct the manager's --advertise-addr first, as `address` says, and repeat this check."


def node_findings(facts: Facts) -> Iterator[Finding]:
    machine, node = facts.machine, facts.node
    if not machine.is_root:
        return
    findings = [Finding("node", "error", *problem) for problem in node.problems]
    if node.role and node.daemons is None:
        findings.append(Finding("node", "error", "pyswarmd does not respond", "`systemctl start pyswarmd`"))
    if node.is_locked:
        findings.append(Finding("node", "error", "this node's manager is locked", "`pyswarm unlock`"))
    for name, is_running in (node.daemons or {}).items():
        if not is_running:
            findings.append(Finding("node", "error", f"{name} is not running", f"See /var/log/pyswarm/{name}.log."))
    if node.stored_status is not None and node.stored_status.state != "ready":
        remedy = f"See /var/log/pyswarm/pyswarm-{'agent' if node.engine_address else 'worker'}.log."
        findings.append(
            Finding("node", "error", f"the managers report this node as {node.stored_status.state}", remedy)
        )
    runtime = f" that uses Docker Engine at {node.engine_address}" if node.engine_address else ""
    yield from findings or [Finding("node", "ok", f"a {node.role}{runtime}" if node.role else "not part of a cluster")]
    if node.role and machine.starts_at_boot is False:
        yield Finding("boot", "warning", "pyswarmd is not enabled at boot", "`systemctl enable pyswarmd`")
    yield from condition_findings(facts.node, facts.peer_conditions)
    if facts.silent_nodes:
        yield Finding("heartbeats", "error", facts.silent_nodes, SILENT_REMEDY)
    yield from _address_findings(facts)
    yield from (Finding("subnets", "warning", *problem) for problem in facts.hidden_ranges)
    if node.stored_status is not None:
        for problem in node.stored_status.problems:
            remedy = _CORRECT_MANAGER_FIRST if facts.moved_managers else problem.remedy
            yield Finding("data-path", "error", problem.message, remedy)
        if node.stored_status.lacks:
            message = f"this node cannot join overlay networks: {node.stored_status.lacks}"
            yield Finding("data-path", "warning", message, kernel_remedy(machine))


def condition_findings(node: Node, peer_conditions: Iterable[tuple[str, NodeCondition]]) -> Iterator[Finding]:
    stored = node.stored_status.conditions if node.stored_status is not None else ()
    by_type = {condition.type: condition for condition in (*reversed(node.conditions), *stored)}
    findings = [_condition_finding(by_type[type]) for type in sorted(by_type)]
    findings += [_condition_finding(condition, f"node {name}: ") for name, condition in peer_conditions]
    yield from findings or [Finding("conditions", "ok", "no node condition was found")]


def _condition_finding(condition: NodeCondition, prefix: str = "") -> Finding:
    level: Level = "warning" if condition.type == RESTART_REQUIRED else "error"
    return Finding("conditions", level, prefix + condition.summary, condition.remedy)


def _address_findings(facts: Facts) -> Iterator[Finding]:
    local, advertised = facts.machine.addresses, facts.node.advertise_addr
    if advertised and ":" not in advertised and advertised not in local and not facts.node.is_behind_nat:
        yield Finding(
            "address",
            "warning",
            f"this node advertises {advertised}, but its interfaces have {', '.join(local) or 'no address'}",
            "If its address has changed, run `pyswarm node update --advertise-addr ADDRESS self`.\n"
            f"If it is behind NAT and has peers at other sites, run that with {advertised}.",
        )
    elif not facts.node.role and len(local) != 1:
        remedy = "Pass `--advertise-addr` to init or join." if local else "Bring up a network interface."
        detail = f"several addresses: {', '.join(local)}" if local else "no IPv4 address to advertise"
        yield Finding("address", "note" if local else "warning", f"this machine has {detail}", remedy)


def connectivity_findings(facts: Facts) -> Iterator[Finding]:
    # A worker needs only one reachable manager; a manager needs all the others.
    can_reach_one = facts.node.role != "manager" and any(_is_open(probe) for probe in facts.manager_probes)
    if not facts.manager_probes and not facts.node.role:
        yield Finding(
            "tcp", "note", "connectivity to the managers was not checked", "Specify a manager: `pyswarm doctor HOST`"
        )
    yield from path_findings(facts.paths, facts.moved_managers)
    checked_addresses = {peer.address for peer in checked_peers(facts.paths.response)} if facts.paths else set()
    for probe in facts.manager_probes:
        level: Level = "warning" if can_reach_one else "error"
        if not probe.address:
            remedy = "Check the spelling, /etc/hosts and /etc/resolv.conf, or use its IP address."
            yield Finding("names", level, f"failed to resolve {probe.name}", remedy)
            continue
        yield from _lookup_findings(probe)
        yield from _tcp_findings(probe, level, facts)
        # If the machine is unreachable, the other checks add nothing.
        if not {Reply.ANSWERED, Reply.REFUSED}.isdisjoint(probe.tcp.values()):
            if not facts.node.engine_address:  # such a node has no image peers and no tunnels
                is_checked = probe.address in checked_addresses
                yield from () if is_checked else _layers_findings(probe, facts.layers_port)
                yield from _udp_findings(probe, is_node=bool(facts.node.role), is_checked=is_checked)
            yield from _mtu_findings(probe)
            yield from _clock_findings(probe)


def _is_open(probe: ManagerProbe) -> bool:
    return probe.tcp.get(probe.port) is probe.tcp.get(probe.port + 1) is Reply.ANSWERED


def _lookup_findings(probe: ManagerProbe) -> Iterator[Finding]:
    if unmapped_address(probe.address).is_loopback and probe.name != probe.address:
        message = f"{probe.name} resolves to the loopback address {probe.address}"
        yield Finding("names", "warning", message, "Correct /etc/hosts, or use the manager's IP address.")
    if probe.lookup_seconds > SLOW_LOOKUP_SECONDS:
        message = f"it took {probe.lookup_seconds:.1f} s to resolve {probe.name}"
        yield Finding("names", "warning", message, "Remove unresponsive name servers from /etc/resolv.conf.")


def _tcp_findings(probe: ManagerProbe, severity: Level, facts: Facts) -> Iterator[Finding]:
    ports_by_reply: dict[Reply, list[int]] = {}
    for port, reply in sorted(probe.tcp.items()):
        ports_by_reply.setdefault(reply, []).append(port)
    for reply, ports in ports_by_reply.items():
        target = f"tcp {', '.join(map(str, ports))} of {probe.name}"
        firewall_remedy = (
            f"Check that {probe.name} is up, and open the port in both hosts' firewalls and in the cloud firewall."
        )
        if facts.node.role and probe.port in ports:
            firewall_remedy += f" If its address has changed, run {_moved_manager_command(facts)}."
        is_optional = ports == [facts.raft_port] and facts.node.role != "manager"
        level: Level = "note" if is_optional else severity
        suffix = " (only managers need it)" if is_optional else ""
        if reply is Reply.ANSWERED:
            yield Finding("tcp", "ok", f"{target} can be reached")
        elif reply is Reply.REFUSED:
            remedy = (
                "Run `pyswarm doctor` there: the manager may be stopped or locked, or a firewall may reject the "
                "connection."
            )
            yield Finding("tcp", level, f"{target}: refused{suffix}", remedy)
        else:
            reason = "no answer" if reply is Reply.NO_RESPONSE else "no route, or blocked by a firewall"
            yield Finding("tcp", level, f"{target}: {reason}{suffix}", firewall_remedy)
    if probe.speaks_tls is False:
        message = f"the server at tcp {probe.port + 1} of {probe.name} did not complete a manager's TLS handshake"
        yield Finding(
            "tcp", severity, message, "Check the address, and run `ss -ltnp` there to see which program listens."
        )


def _moved_manager_command(facts: Facts) -> str:
    """Only a worker that reaches no manager needs the new address. Every other node learns it from the cluster."""
    if facts.node.role == "manager" or any(map(_is_open, facts.manager_probes)):
        return f"{readdress_command('OTHER_MANAGER')} on it"
    if facts.node.stored_status is not None:
        return "`pyswarm node update --advertise-addr ADDRESS self` on it"
    return "`pyswarm node update --manager-addr ADDRESS self`"


def _layers_findings(probe: ManagerProbe, port: int) -> Iterator[Finding]:
    """A refused connection is fine: a node listens on this port only while it has a service's image."""
    if probe.layers in (Reply.NO_RESPONSE, Reply.BLOCKED):
        message = f"tcp {port} of {probe.name} cannot be reached: images cannot be pulled from that node"
        yield Finding("tcp", "warning", message, f"Open tcp {port} between all nodes, in firewalls and in the cloud.")


def _udp_findings(probe: ManagerProbe, *, is_node: bool, is_checked: bool) -> Iterator[Finding]:
    """With `is_checked`, the path check has already told whether a silent port is open."""
    for port, reply in sorted(probe.udp.items()):
        target = f"udp {port} of {probe.name}"
        remedy = f"Open udp {port} between all nodes, in firewalls and in the cloud."
        if reply is Reply.ANSWERED:
            yield Finding("udp", "ok", f"{target} can be reached")
        elif reply is not Reply.NO_RESPONSE:
            yield Finding("udp", "error", f"{target}: blocked by a firewall", remedy)
        elif not is_checked:
            # A tunnel does not answer anyone but its peers, so it looks the same as a firewall.
            message = f"{target}: no answer; either a firewall drops the packets or its overlay networks use the port"
            normal = (
                "This is normal once nodes share a network or a published port: they then probe each other, and "
                f"`data-path` reports any failure. Before that, open udp {port} between all nodes."
            )
            yield Finding("udp", "note" if is_node else "warning", message, normal if is_node else remedy)


def _mtu_findings(probe: ManagerProbe) -> Iterator[Finding]:
    remedy = "Lower this machine's MTU to the path MTU, as in `ip link set INTERFACE mtu 1400`, and make it permanent."
    outcomes = {"tcp": probe.full_tcp_passes, "udp": probe.full_udp and probe.full_udp is Reply.ANSWERED}
    if probe.full_udp is Reply.TOO_LONG:
        message = f"the path MTU to {probe.name} is less than {probe.mtu} bytes"
        yield Finding("mtu", "warning", message, remedy)
    elif failing := [kind for kind, passes in outcomes.items() if passes is False]:
        message = f"small packets reach {probe.name}, but packets of {probe.mtu} bytes are lost ({', '.join(failing)})"
        yield Finding("mtu", "error", message, remedy)
    elif passing := [kind for kind, passes in outcomes.items() if passes]:
        yield Finding("mtu", "ok", f"packets of {probe.mtu} bytes reach {probe.name} ({', '.join(passing)})")


def _clock_findings(probe: ManagerProbe) -> Iterator[Finding]:
    if probe.is_certificate_valid is False:
        message = f"the certificate of {probe.name} is expired or not yet valid by this machine's clock"
        yield Finding("clock", "error", message, f"{_SET_CLOCK} If they agree, run `pyswarm raft status` there.")
    elif probe.ahead_seconds is not None and abs(probe.ahead_seconds) >= SKEW_SECONDS:
        side = "ahead of" if probe.ahead_seconds > 0 else "behind"
        message = f"this machine's clock is {abs(probe.ahead_seconds):.0f} s {side} that of {probe.name}"
        yield Finding("clock", "warning", message, _SET_CLOCK)
    elif probe.ahead_seconds is not None:
        yield Finding("clock", "ok", f"the clock agrees with that of {probe.name}")
