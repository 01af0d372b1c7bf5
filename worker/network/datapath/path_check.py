"""An agent's part of a path check (path_checks.proto): probe some nodes' ports once, while they probe this node's.

Unlike prober.py, this needs no tunnel. It binds none of the cluster's ports: a raw socket gets a copy of each datagram
that has passed the host's firewall, whether or not a tunnel has the port. Datagrams leave from a random port, as those
of VXLAN do, so that a stateful firewall does not take the peer's for replies.
"""

import asyncio
import socket
import struct
from contextlib import suppress

from pyswarm.common.node.advertising import is_assigned
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import LAYERS_PORT
from pyswarm.proto.v1 import path_checks_pb2 as pb
from pyswarm.worker.network.datapath.socket_filter import attach_word_filter

MAGIC = b"pswpath1"
"""Starts the payload. VXLAN and WireGuard both discard such a packet, so guard_rules.py admits it from anyone."""

_RESEND_SECONDS = 0.2
_FINAL_COPIES = 3
_DATAGRAM_BYTES_MAX = 512
_IPV4_HEADER_BYTES = 20
_UDP_HEADER = struct.Struct("!HH4x")
_PREFIX = struct.Struct("!8sH")
"""MAGIC, and the source port before any NAT."""


async def check_paths(query: pb.PathCheckQuery) -> pb.PathReport:
    """Return as soon as everything has arrived, or else after the query's timeout. Raises FailedPrecondition."""
    family = socket.AF_INET6 if ":" in query.own.data_address else socket.AF_INET
    try:
        with (
            socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP) as receiver,
            socket.socket(family, socket.SOCK_DGRAM) as sender,
        ):
            receiver.setblocking(False)
            sender.setblocking(False)
            return await _PathCheck(query, receiver=receiver, sender=sender).run()
    except OSError as error:
        raise FailedPrecondition(
            f"failed to open the sockets for a path check: {error}", remedy="Run `pyswarm doctor` on that node."
        ) from error


class _PathCheck:
    def __init__(self, query: pb.PathCheckQuery, *, receiver: socket.socket, sender: socket.socket) -> None:
        self._query = query
        self._receiver = receiver
        self._sender = sender
        self._udp_ports = (query.data_path_port, query.data_path_port + 1)
        self._report = pb.PathReport()
        self._peer_ids = {self._label(sender=peer, receiver=query.own): peer.node_id for peer in query.peers}
        self._is_complete = {peer.node_id: asyncio.Event() for peer in query.peers}
        # A raw IPv6 socket delivers no IP header.
        self._udp_offset = _IPV4_HEADER_BYTES if receiver.family == socket.AF_INET else 0
        attach_word_filter(receiver, offset=self._udp_offset + _UDP_HEADER.size, value=int.from_bytes(MAGIC[:4]))
        address = query.own.local_address or query.own.data_address
        sender.bind((address if is_assigned(address) else "", 0))

    async def run(self) -> pb.PathReport:
        loop = asyncio.get_running_loop()
        started = loop.time()
        loop.add_reader(self._receiver.fileno(), self._receive)
        try:
            async with asyncio.TaskGroup() as group:
                for peer in self._query.peers:
                    group.create_task(self._exchange_datagrams(peer), name="path-check-udp")
                    raft_ports = [peer.raft_port] if peer.raft_port and self._query.own.raft_port else []
                    for port in (*peer.api_ports, *raft_ports, LAYERS_PORT):
                        group.create_task(self._connect(peer, port), name="path-check-tcp")
        finally:
            loop.remove_reader(self._receiver.fileno())
        self._report.elapsed_seconds = loop.time() - started
        return self._report

    async def _exchange_datagrams(self, peer: pb.PathEnd) -> None:
        for _ in range(round(self._query.timeout_seconds / _RESEND_SECONDS)):
            self._send(peer)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_complete[peer.node_id].wait(), _RESEND_SECONDS)
                break
        # Only now is the peer known to listen: it may have missed all earlier datagrams.
        for _ in range(_FINAL_COPIES):
            self._send(peer)

    def _send(self, peer: pb.PathEnd) -> None:
        prefix = _PREFIX.pack(MAGIC, self._sender.getsockname()[1])
        payload = prefix + self._label(sender=self._query.own, receiver=peer)
        forbidden = self._report.peers[peer.node_id].forbidden_udp_ports
        for port in self._udp_ports:
            try:
                self._sender.sendto(payload, (peer.data_address, port))
            except OSError as error:  # whatever the cause, the peer reports that nothing arrived
                if isinstance(error, PermissionError) and port not in forbidden:
                    forbidden.append(port)

    def _receive(self) -> None:
        try:
            packet, (source_address, *_) = self._receiver.recvfrom(_DATAGRAM_BYTES_MAX)
        except BlockingIOError:
            return
        datagram = packet[self._udp_offset :]
        if (peer_id := self._peer_ids.get(datagram[_UDP_HEADER.size + _PREFIX.size :])) is None:
            return
        source_port, port = _UDP_HEADER.unpack_from(datagram)
        observation = self._report.peers[peer_id]
        if port in self._udp_ports and port not in observation.received_udp_ports:
            observation.received_udp_ports.append(port)
            observation.source_address = source_address
            observation.is_source_port_changed |= source_port != _PREFIX.unpack_from(datagram, _UDP_HEADER.size)[1]
        if len(observation.received_udp_ports) == len(self._udp_ports):
            self._is_complete[peer_id].set()

    async def _connect(self, peer: pb.PathEnd, port: int) -> None:
        try:
            async with asyncio.timeout(self._query.timeout_seconds):
                _, writer = await asyncio.open_connection(peer.address, port)
        except ConnectionRefusedError:
            return  # the packet has arrived; most nodes listen only while they have something to send
        except OSError:
            self._report.peers[peer.node_id].blocked_tcp_ports.append(port)
        else:
            writer.close()

    def _label(self, *, sender: pb.PathEnd, receiver: pb.PathEnd) -> bytes:
        return f"{self._query.check_id} {sender.node_id} {receiver.node_id}".encode()
