"""Find the flows in the overlay namespace whose other end is gone, and move or end them. The functions block."""

import socket
from collections.abc import Callable, Collection, Iterable

from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.network.model.views import ViewChange
from pyswarm.worker.network.overlay.layout import with_ipv6
from pyswarm.worker.network.overlay.rules import BALANCED_MARK


def removed_backends(changes: Iterable[ViewChange]) -> tuple[set[str], set[str]]:
    """Return the addresses of removed service endpoints, and the subset of those that were lost.

    An endpoint is lost if it was still serving when it was removed, so it has not closed its TCP connections. An
    unreachable endpoint counts as removed, so that UDP flows move to another backend, but not as lost, because its open
    TCP connections may survive the outage.
    """
    removed: set[str] = set()
    lost: set[str] = set()
    for change in changes:
        if (settings := change.settings.new) is not None:
            removed.update(ip for address in change.unreachable for ip in with_ipv6(address, settings))
        for old, new in change.endpoints:
            if old is None or change.settings.old is None or not old.service_id:
                continue
            if new is None or (new.container_id, new.node_number) != (old.container_id, old.node_number):
                addresses = with_ipv6(old.address, change.settings.old)
                removed.update(addresses)
                lost.update(addresses if old.is_serving else ())
    return removed, lost


def delete_flows(conntrack: Conntrack, is_removed: Callable[[str], bool]) -> None:
    """Delete the entries of protocols other than TCP for whose backend `is_removed` returns True.

    Their next packet is then load-balanced again. The kernel has to walk its whole table to find them, so all removed
    endpoints are handled in one batch, concurrently with updates.
    """
    for entry in conntrack.marked(BALANCED_MARK, BALANCED_MARK):
        if is_removed(entry.backend_address):
            conntrack.delete(entry)


def delete_unanswered(conntrack: Conntrack, backends: Collection[str]) -> None:
    """Delete the TCP connections that these backends have not answered, so that the next SYN picks another one."""
    for family in set(map(_family_of, backends)):
        for entry in conntrack.entries(0, protocol="tcp", family=family, only_unanswered=True):
            if entry.backend_address in backends:
                conntrack.delete(entry)


def reset_connections(conntrack: Conntrack, lost: Collection[str]) -> None:
    """Reset the other end of each TCP connection with a lost address. Call it in the overlay namespace.

    A program that only waits, such as a worker for its queue, would otherwise never learn that its peer is gone.
    """
    for family in set(map(_family_of, lost)):
        for entry in conntrack.entries(0, protocol="tcp", family=family):
            client, server = (entry.source, entry.source_port), (entry.backend_address, entry.backend_port)
            if entry.backend_address in lost:
                if entry.is_dnat:
                    conntrack.delete(entry)
                _provoke_ack(source=(entry.address, entry.port), destination=client)
            elif entry.source in lost:
                _provoke_ack(source=client, destination=server)


def _provoke_ack(*, source: tuple[str, int], destination: tuple[str, int]) -> None:
    """Send a SYN in the name of a connection's lost end.

    A reset counts only with the right sequence number, which conntrack does not tell. The SYN draws an ACK that has it
    (RFC 5961, section 4), and the router, or the address's next owner, answers that ACK with a reset. A
    connection whose ends both live is not harmed.
    """
    with socket.socket(_family_of(source[0])) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        sock.setblocking(False)
        sock.bind(source)
        sock.connect_ex(destination)  # the SYN has left when this returns, unless the other end is gone too


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET
