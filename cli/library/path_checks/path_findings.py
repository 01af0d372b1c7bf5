"""Turn the result of a path check into findings: wrong addresses, NAT, blocked ports, and missing encryption (pure).

None is an error: a cluster may never use the port. Once it does, the nodes' own probes report the failure.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pyswarm.cli.library.path_checks.facts import Finding, MovedManager, PathFacts
from pyswarm.common.rules.network.path_checks import caller_seen_by
from pyswarm.common.rules.network.path_encryption import is_public_path
from pyswarm.common.values.hosts import is_dns_name, without_port
from pyswarm.common.values.network_address import is_public, is_public_ipv4
from pyswarm.proto.v1.path_checks_pb2 import CheckPathsResponse, PathEnd, PeerObservation

_USE_VPN = "connect the nodes with a VPN (docs/guides/several-sites.md)"
_CHECK_AGAIN = "`pyswarm doctor` repeats this check."


class _Direction(NamedTuple):
    """The packets from `source` to `target`, as each of the two has observed them."""

    source: PathEnd
    target: PathEnd
    sent: PeerObservation
    received: PeerObservation


def path_findings(facts: PathFacts | None, moved_managers: Sequence[MovedManager] = ()) -> Iterator[Finding]:
    """Run no path check while a manager has moved: it would probe the former address, and blame a firewall."""
    yield from map(_moved_manager_finding, moved_managers)
    if facts is None:
        return
    response, own = facts.response, facts.response.own
    peers = checked_peers(response)
    # With a wrong address, every port seems blocked, and opening it would not help.
    address_findings = {peer.node_id: _address_finding(facts, peer) for peer in response.peers}
    yield from {finding.message: finding for finding in address_findings.values() if finding}.values()
    peers = [peer for peer in peers if address_findings[peer.node_id] is None]
    inbound = [_direction(peer, caller_seen_by(peer, own)) for peer in peers]
    groups = [inbound, *([_direction(each.target, each.source)] for each in inbound)]
    blocked = [finding for group in groups for finding in _port_findings(group, response)]
    yield from blocked
    if peers and not blocked:
        yield Finding("paths", "ok", f"the cluster's ports are open to and from {_names(peers)}")
    if errors := [end.error for end in (own, *response.peers) if end.error]:
        yield Finding("paths", "note", f"not all ports between the nodes were checked: {errors[0]}", _CHECK_AGAIN)
    yield from _encryption_findings(response)


def checked_peers(response: CheckPathsResponse) -> list[PathEnd]:
    return [peer for peer in response.peers if peer.HasField("report") and response.own.HasField("report")]


def _direction(source: PathEnd, target: PathEnd) -> _Direction:
    sent, received = source.report.peers.get(target.node_id), target.report.peers.get(source.node_id)
    return _Direction(source, target, sent or PeerObservation(), received or PeerObservation())


# -- addresses and NAT


def _moved_manager_finding(manager: MovedManager) -> Finding:
    advertised, working = without_port(manager.advertised), without_port(manager.working)
    message = (
        f"the manager at {working} does not answer at {advertised}, which is its --advertise-addr: "
        "overlay networks, published ports and image transfers to and from it may fail"
    )
    command = f"`pyswarm node update --advertise-addr {working} self`"
    if is_dns_name(advertised):
        repair = f"If it has moved, correct the DNS record of {advertised}, or run on that manager: {command}"
    else:
        repair = f"If it has moved, run on that manager: {command}"
    otherwise = f"If {advertised} is still its address, allow this node to reach it there."
    return Finding("address", "warning", message, f"{repair}\n{otherwise}")


def _address_finding(facts: PathFacts, peer: PathEnd) -> Finding | None:
    response, own = facts.response, caller_seen_by(peer, facts.response.own)
    if (":" in own.data_address) != (":" in peer.data_address):
        message = f"{own.name} and {peer.name} use different IP versions for the data path"
        return Finding("paths", "warning", message, "Join all nodes with a `--data-path-addr` of the same IP version.")
    outbound, inbound = _direction(own, peer), _direction(peer, own)
    is_checked = peer in checked_peers(response)
    for forth, back in ((outbound, inbound), (inbound, outbound)):
        source = forth.received.source_address
        if source not in ("", forth.source.data_address):
            return _translated_finding(response, forth.source, source)
        if is_checked and forth.received.is_source_port_changed and not back.received.received_udp_ports:
            return _overloading_finding(forth.source, source)
    is_silent = not outbound.received.received_udp_ports and not inbound.received.received_udp_ports
    return _silence_finding(facts, own, peer) if is_silent and (is_checked or own.error) else None


def _silence_finding(facts: PathFacts, own: PathEnd, peer: PathEnd) -> Finding | None:
    """Return the address that probably explains why nothing passes in either direction."""
    if _has_crossed_nat(facts):
        finding = _translated_finding(facts.response, own, facts.response.caller_address)
        if not is_public(peer.address):
            also = f"{peer.name} advertises a private address too, and needs the same with its own public address."
            finding = finding._replace(remedy=f"{finding.remedy}\n{also}")
    elif is_public(own.address) and is_public(peer.address) and any(map(_has_private_tunnels, (own, peer))):
        finding = _private_tunnels_finding(own, peer)
    elif own.data_address == peer.data_address:
        return _shared_finding(own, peer, own.data_address)
    elif is_public(own.address) and not is_public(peer.address):
        message = f"{peer.name} advertises the private address {peer.address}, which {own.name} does not reach"
        finding = Finding("nat", "warning", message, _advertise_remedy(peer, "PUBLIC_ADDRESS"))
    else:
        return None
    if is_public(peer.data_address):
        return finding
    port = facts.response.data_path_port
    rule = f"If the nodes share a private network, just allow inbound UDP {port}-{port + 1} from it on each."
    return finding._replace(remedy=f"{finding.remedy}\n{rule}")


def _has_crossed_nat(facts: PathFacts) -> bool:
    """Whether the manager saw a public address that is not this machine's. A private one may be a load balancer's."""
    seen, own = facts.response.caller_address, facts.response.own
    return is_public_ipv4(seen) and seen not in facts.local_addresses and seen != own.address


def _has_private_tunnels(end: PathEnd) -> bool:
    return not end.local_address and not is_public(end.data_address)


def _private_tunnels_finding(own: PathEnd, peer: PathEnd) -> Finding:
    """The cause is `--data-path-addr`, or that a node joined with a release without NAT support."""
    ends = list(filter(_has_private_tunnels, (own, peer)))
    message = f"no tunnel packets pass between {_names([own, peer])}: the data path is private on {_names(ends)}"
    lines = ["If the nodes are at different sites, run:"]
    lines += [f"  on {end.name}: `pyswarm node update --advertise-addr {end.address} self`" for end in ends]
    lines.append("On a node that was given a `--data-path-addr`, use that flag instead.")
    return Finding("nat", "warning", message, "\n".join(lines))


def _translated_finding(response: CheckPathsResponse, end: PathEnd, source: str) -> Finding:
    ends = (response.own, *response.peers)
    for other in ends:
        if other.node_id != end.node_id and source in (other.address, other.data_address):
            return _shared_finding(end, other, source)
    if any(_direction(end, other).received.is_source_port_changed for other in ends):
        return _overloading_finding(end, source)
    return Finding(
        "nat",
        "warning",
        f"{end.name} advertises {end.data_address}, but its packets arrive from {source}: "
        "overlay networks and published ports will not work across that NAT",
        _advertise_remedy(end, source),
    )


def _advertise_remedy(end: PathEnd, address: str) -> str:
    command = f"`pyswarm node update --advertise-addr {address} self`"
    if end.address == address:
        command += f"\nor, if it was given a data path address: `pyswarm node update --data-path-addr {address} self`"
    return (
        f"If {end.name} has the public address to itself (1:1 NAT, as in a cloud), run there: "
        f"{command}\nOtherwise {_USE_VPN}."
    )


def _shared_finding(end: PathEnd, other: PathEnd, address: str) -> Finding:
    message = f"{_names([end, other])} are both behind the address {address}, but tunnels need one for each node"
    return Finding("nat", "warning", message, f"Give each its own address with `--advertise-addr`, or {_USE_VPN}.")


def _overloading_finding(end: PathEnd, address: str) -> Finding:
    message = f"{end.name} is behind a NAT at {address} that translates ports, so other nodes cannot reach it"
    return Finding("nat", "warning", message, f"Give it a public address of its own, or {_USE_VPN}.")


# -- ports


def _port_findings(directions: Sequence[_Direction], response: CheckPathsResponse) -> Iterator[Finding]:
    """Yield the rules that are missing for these directions, which all have the same target."""
    data_path_port = response.data_path_port
    udp_uses = {data_path_port: "plain tunnels between nodes", data_path_port + 1: "encrypted tunnels between nodes"}
    sources: dict[tuple[str, int, str], list[str]] = {}
    for source, target, sent, received in directions:
        tcp_uses = dict.fromkeys(target.api_ports, "the managers' API") | {target.raft_port: "Raft"}
        for port in sent.blocked_tcp_ports:
            use = tcp_uses.get(port, "images and volume copies")
            sources.setdefault(("TCP", port, use), []).append(_tcp_source(source, target))
        for port in sorted(udp_uses.keys() - received.received_udp_ports):
            if port in sent.forbidden_udp_ports:
                rule = f"outbound UDP {port} to {_cidr(target.data_address)} ({udp_uses[port]})"
                message = f"the firewall of {source.name} blocks its packets to {target.name}"
                yield Finding("paths", "warning", message, f"On {source.name}, allow {rule}.")
            else:
                sources.setdefault(("UDP", port, udp_uses[port]), []).append(_cidr(source.data_address))
    if not sources:
        return
    target = directions[0].target
    lines = [f"In the security group or firewall of {target.name}, allow:"]
    is_tcp_blocked = any(each.sent.blocked_tcp_ports for each in directions)
    if is_tcp_blocked and _may_have_moved(target):
        command = f"`pyswarm node update --advertise-addr {target.data_address} self`"
        lines = [
            f"If {target.name} no longer has its advertised address {target.address}, run there: {command}",
            f"Otherwise, in the security group or firewall of {target.name}, allow:",
        ]
    for (protocol, port, use), cidrs in sorted(sources.items()):
        lines.append(f"  inbound {protocol} {port} from {', '.join(sorted(cidrs))} ({use})")
    if target.local_address and not any(each.received.received_udp_ports for each in directions):
        lines.append(f"If its NAT is shared by several machines, or does not loop back to its own site, {_USE_VPN}.")
    message = f"ports of {target.name} ({target.data_address}) are blocked"
    yield Finding("paths", "warning", message, "\n".join(lines))


def _may_have_moved(end: PathEnd) -> bool:
    """Tunnels follow a node's interface to a new address, but TCP goes to the address that it advertises."""
    return end.address != end.data_address and not end.local_address and not is_dns_name(end.address)


def _tcp_source(source: PathEnd, target: PathEnd) -> str:
    if is_public(source.address) == is_public(target.address):
        return _cidr(source.address)
    return f"the public address of {source.name}" if is_public(target.address) else _cidr(source.data_address)


# -- encryption


def _encryption_findings(response: CheckPathsResponse) -> Iterator[Finding]:
    own = response.own
    if not response.encrypts_paths:
        if public := [peer for peer in response.peers if _is_public(peer)]:
            message = f"containers' traffic to and from {_names(public)} crosses public addresses unencrypted"
            remedy = "Run `pyswarm update --data-path-encryption` on a manager, once all managers are upgraded."
            yield Finding("encryption", "warning" if response.has_unencrypted_traffic else "note", message, remedy)
        return

    plain = [peer for peer in response.peers if own.plain_reason or peer.plain_reason]
    if plain:
        unable = own if own.plain_reason else plain[0]
        message = (
            f"containers' traffic to and from {_names(plain)} cannot be encrypted: "
            f"on {unable.name}, {unable.plain_reason}"
        )
        yield Finding("encryption", "warning" if any(map(_is_public, plain)) else "note", message, unable.plain_remedy)


def _is_public(peer: PathEnd) -> bool:
    return is_public_path(peer.data_address, peer.caller_data_address)


def _cidr(address: str) -> str:
    return f"{address}/{128 if ':' in address else 32}"


def _names(ends: Iterable[PathEnd]) -> str:
    *first, last = sorted(end.name for end in ends)
    return f"{', '.join(first)} and {last}" if first else last
