"""A packet socket on a tunnel device: send and receive probe frames, and toggle its checksum offload.

A packet socket receives frames before any rule and has no port, so probes need no firewall exception. A socket filter
drops all other frames. Format: packet(7).
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack

from pyswarm.worker.kernel import dumps, ethtool, netlink_socket
from pyswarm.worker.kernel.rtnetlink import Link, RtnetlinkSocket
from pyswarm.worker.kernel.rtnetlink.wire import read_address
from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.kernel.socket_buffers import enlarge_buffer
from pyswarm.worker.network.datapath import probes
from pyswarm.worker.network.datapath.probes import Probe
from pyswarm.worker.network.datapath.socket_filter import attach_word_filter
from pyswarm.worker.network.model import handshakes

_PACKET_LEVEL, _WITH_OFFLOAD_HEADER, _IGNORE_OUTGOING = 263, 15, 23
_ALL_PROTOCOLS = 3
"""ETH_P_ALL. With ETH_P_IP, the IP stack would run first and would copy the headers of each forwarded packet."""

_BUFFER_BYTES = 2 << 20
"""Probes to dead machines count against the buffer while the kernel tries to resolve their addresses."""

_FRAME_BYTES = 1 << 16
_BATCH_SIZE = 512


def tap(vni: int) -> "Tap | None":
    """Return a tap on the tunnel with this VNI in the calling thread's namespace, or None unless it is up."""
    with RtnetlinkSocket() as rtnl:
        link = next((dev for dev in rtnl.links() if dev.vxlan and dev.vxlan.vni == vni and dev.is_up), None)
    return Tap(link) if link is not None else None


class Tap:
    """Keeps its namespace alive until it is closed. All methods raise OSError once the device is gone."""

    def __init__(self, link: Link) -> None:
        self.name = link.name
        self._mtu = link.mtu
        with ExitStack() as cleanup:
            self._socket = cleanup.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0))
            attach_word_filter(self._socket, offset=probes.GROUP_OFFSET, value=int(probes.GROUP))
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                enlarge_buffer(self._socket, option, _BUFFER_BYTES)
            for option in (_WITH_OFFLOAD_HEADER, _IGNORE_OUTGOING):
                self._socket.setsockopt(_PACKET_LEVEL, option, 1)
            self._socket.bind((link.name, _ALL_PROTOCOLS))
            self._socket.setblocking(False)
            self.offloads = bool(ethtool.ioctl(self._socket, self.name, ethtool.GET_CHECKSUM_OFFLOAD))
            """Whether checksum offload was on when it was last read or set."""
            self._netfilter = netlink_socket.new_socket()
            cleanup.pop_all()

    def fileno(self) -> int:
        return self._socket.fileno()

    def send(self, probe: Probe, *, full_bytes: int = 0) -> None:
        self._socket.send(probes.encode(probe, full_bytes=min(full_bytes, self._mtu)))

    def received(self) -> Iterator[Probe]:
        for _ in range(_BATCH_SIZE):
            try:
                frame = self._socket.recv(_FRAME_BYTES)
            except BlockingIOError:
                return
            if (probe := probes.decode(frame)) is not None:
                yield probe

    def handshake_ages(self, table_name: str, set_name: str) -> dict[str, float]:
        """Return the age in seconds of each address in a set of model/handshakes.py, in the device's namespace."""
        return {
            read_address(key): handshakes.TIMEOUT_SECONDS - seconds_left
            for family in ("ip", "ip6")
            for key, seconds_left in dumps.expirations(Table(family, table_name), set_name, self._netfilter).items()
        }

    def offload(self, *, is_on: bool) -> None:
        """Leave checksums to the card, or have the kernel compute them before a packet enters the tunnel. Blocks."""
        ethtool.ioctl(self._socket, self.name, ethtool.SET_CHECKSUM_OFFLOAD, is_on)
        self.offloads = is_on

    def close(self) -> None:
        self._socket.close()
        self._netfilter.close()
