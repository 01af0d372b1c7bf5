"""Find the flows in the overlay namespace whose other end is gone, and move or end them. The functions block."""

import socket
from collections.abc import Callable, Collection, Iterable

from pyswarm.worker.kernel.conntrack import Conntrack
from pyswarm.worker.network.model.views import ViewChange
from pyswarm.worker.network.overlay.layout import with_ipv6
from pyswarm.worker.network.overlay.rules import BALANCED_OTHER, BALANCED_TCP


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


def delete_flows(conntrack: Conntrack, is_removed: Callable[[str], bool], *, is_tcp: bool) -> None:
    """Delete the TCP entries, or those of all other protocols, for whose backend `is_removed` returns True.

    Their next packet is then load-balanced again; over TCP another backend answers it with a reset. The kernel has to
    walk its whole table to find them, so all removed endpoints are handled in one batch, concurrently with updates.
    """
    mark = BALANCED_TCP if is_tcp else BALANCED_OTHER
    for entry in conntrack.marked(mark, mark):
        if is_removed(entry.backend_address):
            conntrack.delete(entry)


def delete_unanswered(conntrack: Conntrack, backends: Collection[str]) -> None:
    """Delete the TCP connections that these backends have not answered, so that the next SYN picks another one."""
    for family in {socket.AF_INET6 if ":" in address else socket.AF_INET for address in backends}:
        for entry in conntrack.entries(0, protocol="tcp", family=family, only_unanswered=True):
            if entry.backend_address in backends:
                conntrack.delete(entry)
