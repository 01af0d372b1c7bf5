"""The kernel's side of the floating address: list the node's addresses, renew or remove it, and probe it by ARP."""

import errno
import select
import socket
import struct
import time
from ipaddress import IPv4Interface

from pyswarm.common.node.addresses import FLOATING_LABEL
from pyswarm.worker.floating.candidacy import LocalAddress
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.kernel.rtnetlink.addresses import del_address, renew_address

ARP_PROBES = 3
ARP_WAIT_SECONDS = 0.2

_ETH_P_IP, _ETH_P_ARP = 0x0800, 0x0806
_ETHERNET, _REQUEST = 1, 1
_ARP = struct.Struct("!HHBBH6s4s6s4s")
_SENDER_MAC, _SENDER_ADDRESS = slice(8, 14), slice(14, 18)


def local_addresses() -> list[LocalAddress]:
    with RtnetlinkSocket() as rtnl:
        return [
            LocalAddress(entry.link, label, IPv4Interface((entry.address, entry.prefix_length)))
            for entry, label in rtnl.labelled_addresses()
        ]


def renew_lease(link: int, address: str, *, seconds: int) -> None:
    """Make the kernel remove the floating address after `seconds`, unless this is called again."""
    with RtnetlinkSocket() as rtnl:
        rtnl.execute([renew_address(link, address, label=FLOATING_LABEL, seconds=seconds)])


def remove_floating_addresses() -> None:
    requests = [
        del_address(link, str(item.ip), 32) for link, label, item in local_addresses() if label == FLOATING_LABEL
    ]
    with RtnetlinkSocket() as rtnl:
        rtnl.execute(requests, accept=(errno.EADDRNOTAVAIL, errno.ENODEV))


def is_readable(sock: socket.socket, *, seconds: float) -> bool:
    """Wait with epoll, because pyswarmd's watchdog replaces a daemon that sleeps anywhere else."""
    with select.epoll() as poller:
        poller.register(sock, select.EPOLLIN)
        return bool(poller.poll(seconds))


def arp_probe(link_name: str, address: str) -> str:
    """Return the MAC address of a machine that answers for `address`, or "" if none does.

    The probes have no sender address, so they change no machine's ARP cache.
    """
    target = socket.inet_aton(address)
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as sock:
        sock.bind((link_name, _ETH_P_ARP))
        own_mac = sock.getsockname()[4]
        request = _ARP.pack(_ETHERNET, _ETH_P_IP, 6, 4, _REQUEST, own_mac, bytes(4), bytes(6), target)
        for _ in range(ARP_PROBES):
            sock.sendto(request, (link_name, _ETH_P_ARP, 0, 0, b"\xff" * 6))
            deadline = time.monotonic() + ARP_WAIT_SECONDS
            while (seconds := deadline - time.monotonic()) > 0 and is_readable(sock, seconds=seconds):
                if (packet := sock.recv(_ARP.size))[_SENDER_ADDRESS] == target:
                    return packet[_SENDER_MAC].hex(":")
    return ""
