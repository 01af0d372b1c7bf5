"""Turn probe results into problem messages with remedies (pure). Peers with the same fault share a message."""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.network.path_encryption import PUBLIC_PATH_REMEDY
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import MTU_OPTION, NetworkTrouble
from pyswarm.worker.network.datapath.rounds import Target, Verdict
from pyswarm.worker.network.model.peer_paths import PathState, PeerPath, Tunnel

_NAMES_MAX = 3

_PEERS_FOR_ISOLATION = 2
"""With a single peer, probes cannot tell which of the two nodes is at fault."""

_ISOLATION_CAVEAT = "If they are down or have just returned, this ends by itself. Otherwise:"


class Fault(NamedTuple):
    tunnel: Tunnel
    verdict: Verdict
    target: Target


def problems_of(faults: Iterable[Fault], *, own: Peer, port: int, address_remedy: str = "") -> list[NetworkTrouble]:
    """Return the problems between the node `own` and its peers; `port` is the data path port."""
    groups: dict[tuple[int, str, bool], list[Fault]] = {}
    for fault in faults:
        udp_port = port + (fault.tunnel is Tunnel.ENCRYPTED or fault.target.state.sends_encrypted)
        is_trial = fault.tunnel is Tunnel.ENCRYPTED and fault.target.state is PathState.TRIAL
        is_other_family = (":" in fault.target.peer.address) != (":" in own.address)
        groups.setdefault((udp_port, "" if is_other_family else fault.verdict.name, is_trial), []).append(fault)

    problems = []
    for (udp_port, verdict, is_trial), group in sorted(groups.items()):
        problem = _problem(group, own, udp_port, address_remedy) if verdict else _other_family(group, own)
        problems.append(_as_failed_trial(problem, group[0].verdict, udp_port) if is_trial and verdict else problem)
    return problems


def closed_path_problems(peers: Collection[Peer], *, own: Peer) -> list[NetworkTrouble]:
    """Return the problem of the paths to `peers`, which carry nothing: they can be neither plain nor encrypted."""
    if not peers:
        return []
    names, _ = _names_of(peers)
    lacking = names if own.can_encrypt else own.hostname
    message = (
        f"{own.hostname} exchanges no container traffic with {names}: "
        f"it would cross public addresses unencrypted, because {lacking} cannot encrypt it"
    )
    return [NetworkTrouble(message, PUBLIC_PATH_REMEDY)]


def isolation_problems(
    probed: Collection[PeerPath],
    silent: Collection[PeerPath],
    *,
    port: int,
    address_remedy: str = "",
    encrypted_peers: Container[int] = (),
) -> list[NetworkTrouble]:
    """Return a problem for each UDP port on which this node has several peers and reaches none of them."""
    encrypted = {path for path in probed if path.tunnel is Tunnel.ENCRYPTED or path.number in encrypted_peers}
    problems = []
    for is_encrypted in (False, True):
        paths = [path for path in probed if (path in encrypted) == is_encrypted]
        peer_count, udp_port = len({path.number for path in paths}), port + is_encrypted
        if peer_count >= _PEERS_FOR_ISOLATION and all(path in silent for path in paths):
            # No count: the message is stored in Raft, and should not change whenever a peer comes or goes.
            remedy = f"{_ISOLATION_CAVEAT} {_no_packets_remedy(udp_port, address_remedy)}"
            problems.append(NetworkTrouble(f"this node reaches none of its peers on udp {udp_port}", remedy))
    return problems


def wrong_address_remedy(own_address: str, route_sources: Mapping[Peer, str]) -> str:
    """Return a remedy if the route to a silent peer does not start at this node's data path address, or else "".

    A source of "" means that there is no route. Both nodes see such a mismatch, so neither can tell which is wrong.
    """
    for peer, source in route_sources.items():
        if source != own_address:
            route = f"a route from {source}" if source else "no route"
            return (
                f"The nodes' addresses seem to be on different networks: this node uses {own_address}, but has "
                f"{route} to {peer.hostname or 'a peer'} at {peer.address}. "
                "With a VPN, check that it is up and that both addresses are in it. "
                "On a node whose address is not, run `pyswarm node update --advertise-addr INTERFACE self` with "
                "the VPN's interface (docs/guides/several-sites.md)."
            )
    return ""


def offload_disabled_problem(own: Peer, devices: Collection[str]) -> NetworkTrouble:
    """Return the message about tunnels whose checksum offload is switched off."""
    return NetworkTrouble(
        f"{own.hostname} has disabled checksum offload on its tunnels ({', '.join(sorted(devices))}), because "
        "its network card corrupts checksums: no packets are lost, but large transfers are slower",
        "Update the card's driver or, in a virtual machine, the hypervisor. Offload is tried again after a reboot.",
    )


def _problem(faults: Sequence[Fault], own: Peer, port: int, address_remedy: str) -> NetworkTrouble:
    names, is_one = _names(faults)
    match faults[0].verdict:
        case Verdict.PEER_SILENT:
            return NetworkTrouble(
                f"{own.hostname} receives no packets from {names} on udp {port}",
                _no_packets_remedy(port, address_remedy),
                tuple(sorted({fault.target.peer.number for fault in faults})),
            )
        case Verdict.NO_ANSWERS:
            receives = "receives" if is_one else "receive"
            return NetworkTrouble(
                f"{names} {receives} no packets from {own.hostname} on udp {port}",
                _no_packets_remedy(port, address_remedy),
            )
        case Verdict.CHECKSUMS:
            return NetworkTrouble(
                f"packets from {own.hostname} to {names} on udp {port} arrive with wrong checksums, or not at all",
                f"Disable checksum offload on the interface that has {own.address}: `ethtool -K CARD tx off`.",
            )
        case _:
            packet_bytes = min(fault.target.full_bytes for fault in faults)
            lower_mtu = f"Set the MTU of the interface that has {own.address} to the path MTU between the nodes"
            is_mesh = any(fault.tunnel is Tunnel.MESH for fault in faults)
            return NetworkTrouble(
                f"only small packets pass from {own.hostname} to {names} on udp {port}: packets of {packet_bytes} "
                "bytes are lost",
                f"{lower_mtu}, and restart pyswarmd"
                + ("." if is_mesh else f"; or create the networks with a lower `--opt {MTU_OPTION}=BYTES`."),
            )


def _as_failed_trial(problem: NetworkTrouble, verdict: Verdict, port: int) -> NetworkTrouble:
    remedy = problem.remedy
    if verdict in (Verdict.PEER_SILENT, Verdict.NO_ANSWERS):
        remedy = (
            f"Open udp {port} between the nodes: in the cloud's firewall, and in theirs (`ufw allow {port}/udp`). "
            "The path then changes over to WireGuard by itself."
        )
    return replace(
        problem, remedy=f"Their traffic stays unencrypted until WireGuard works. {remedy}", keeps_path_plain=True
    )


def _no_packets_remedy(port: int, address_remedy: str) -> str:
    if address_remedy:
        return f"{address_remedy} If the addresses are right, open udp {port} between the nodes."
    return (
        f"Open udp {port} between the nodes, in their firewalls and in the cloud's. If the network reserves that port "
        "for itself, as VMware NSX does, create the cluster with another `--data-path-port`. If nodes reach each "
        "other by other addresses, join them with `--data-path-addr`. `pyswarm doctor` on this node names the "
        "missing rules, and recognizes NAT."
    )


def _other_family(faults: Sequence[Fault], own: Peer) -> NetworkTrouble:
    ours, theirs = ("IPv6", "IPv4") if ":" in own.address else ("IPv4", "IPv6")
    return NetworkTrouble(
        f"{own.hostname} uses {ours} for the data path, but {_names(faults)[0]} uses {theirs}",
        "Join all nodes with a `--data-path-addr` of the same IP version.",
    )


def _names(faults: Iterable[Fault]) -> tuple[str, bool]:
    return _names_of({fault.target.peer for fault in faults})


def _names_of(peers: Iterable[Peer]) -> tuple[str, bool]:
    """Return the peers' names as a phrase for a message, and whether there is only one."""
    names = sorted(peer.hostname or peer.address for peer in peers)
    if len(names) > _NAMES_MAX + 1:
        names[_NAMES_MAX:] = [f"{len(names) - _NAMES_MAX} more nodes"]
    *first, last = names
    return f"{', '.join(first)} and {last}" if first else last, not first
