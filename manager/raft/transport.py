"""Raft transport: mutual TLS 1.3 between managers, with one stream in each direction.

Every member dials every other. It sends only on streams that it dialled and receives only on streams that it accepted.
The first frame (Hello) names the sender, and the certificate must match (CN = node id, OU = swarm-manager, O = this
cluster). TLS contexts are fetched per connection, so renewed certificates take effect. Messages sent while there is no
link are dropped, and Raft retransmits. Message formats are in codec.py, their handling in guard.py.

A root rotation replaces each link. The new connection opens before the old one closes, so Raft sees no link go down.

Nothing is sent on an accepted stream, except a notice to a manager whose node was removed from the cluster. It would
otherwise keep using its old member list, and two such managers could form a second cluster.
"""

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable
from contextlib import closing, suppress
from math import inf
from typing import Protocol, cast

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.common.pki.identity import NodeIdentity, check_time, identity_of
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.manager.raft.peer_timeouts import PeerTimeouts
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.records.codec import (
    BadMessage,
    ClockSample,
    Frame,
    FrameReader,
    Hello,
    Message,
    PeerAddresses,
    Removed,
    decode,
    encode_frame,
)
from pyswarm.manager.raft.records.settings import TlsProvider
from pyswarm.manager.raft.resolver import host_of, resolve
from pyswarm.proto.errors import NodeRemoved, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.states import Role

log = get_logger(__name__)

PROTOCOL = 1
SEND_BUFFER_BYTES = 32 * 1024 * 1024
"""A link with more unsent data is closed; Raft retransmits on the next connection."""

RECEIVE_BYTES = 4096
"""Minimum size of the receive buffer."""

HANDSHAKE_SECONDS = 5.0
CONNECT_SECONDS = 3.0
"""The timeouts for an accepted and for a dialled connection. Local stalls extend them: see peer_timeouts.py."""

UNACKED_TIMEOUT_SECONDS = 3
"""A link whose data is not acknowledged for this long is considered dead, even if TCP would keep retrying."""

UNKNOWN_PEERS_MAX = 16
ACCEPT_RETRY_SECONDS = 0.5
"""Pause after accept() fails, which usually means that file descriptors are exhausted."""

LISTEN_BACKLOG = 100

REDIAL = Backoff(first_seconds=0.05, cap_seconds=0.5)

CLOCK_SAMPLE_SECONDS = 1.0

INTRODUCTION_SECONDS = 1.5
"""How long an introduction stays open. A manager whose log lacks the sender dials back only until it ends."""

_DIAL_ERRORS = (OSError, SwarmError, ValueError, OverflowError)
"""TimeoutError and ssl.SSLError are OSError; an address advertised by a member may be malformed."""

_TCP_INFO_LAST_ACK_RECV = struct.Struct("=56xI")
"""Linux's `struct tcp_info` up to `tcpi_last_ack_recv`, which is in milliseconds."""


CheckTime = Callable[[bytes], None]
"""Raises PermissionDenied for a manager certificate (PEM) that is not valid at this time."""


def check_system_time(certificate_pem: bytes) -> None:
    check_time(certificate_pem, now=SYSTEM_CLOCK.now())


class LinkHandler(Protocol):
    """Callbacks from the transport, all on the event loop."""

    def admit(self, member: Member) -> str:
        """Return the reason for rejecting `member`, whose certificate is valid, or "" to accept it."""

    def received(self, member: Member, message: Message) -> None:
        """Raises BadMessage to have the link closed."""

    def received_addresses(self, member: Member, addresses: PeerAddresses) -> None: ...

    def link_up(self, raft_id: str) -> None: ...

    def link_down(self, raft_id: str) -> None:
        """The link to a peer was lost. Repeated when the peer's own stream ends as well."""

    def on_removed(self, by: Member) -> None:
        """Called when another manager reports that this node was removed from the cluster."""


class ClockExchange(Protocol):
    """Managers compare clocks on these streams because no gRPC connection can be made with a clock that is far off."""

    def sample(self) -> ClockSample: ...

    def received(self, member: Member, sample: ClockSample) -> None: ...


class TlsTransport:
    """Implements `guard.Network` and `addresses.Links`."""

    def __init__(
        self,
        *,
        member: Member,
        cluster_id: str,
        tls: TlsProvider,
        listen: tuple[str, int],
        handler: LinkHandler,
        entropy: Entropy,
        timeouts: PeerTimeouts,
        is_removed: Callable[[str], bool] = lambda _: False,
        check_time: CheckTime = check_system_time,
        clocks: ClockExchange | None = None,
    ) -> None:
        """`is_removed` returns whether a node's certificates are blacklisted. It is checked for every new link."""
        self._clocks = clocks
        self._is_removed = is_removed
        self._check_time = check_time
        self._is_trusted: Callable[[bytes], bool] = lambda _: True
        """Checked in addition to the handshake, which may have begun before a root was dropped."""
        self._self = member
        self._cluster_id = cluster_id
        self._tls = tls
        self._listen = listen
        self._handler = handler
        self._entropy = entropy
        self._timeouts = timeouts
        self._peers: dict[str, _Peer] = {}
        self._unwritten: list[_Peer] = []
        """Peers with frames queued in this loop iteration."""
        self._encoded: tuple[Frame | None, bytes] = (None, b"")
        """The last message sent in this step, and its frame: a leader often sends all followers the same message."""
        self._unknown_peers: set[str] = set()
        self._accepted: set[_Incoming] = set()
        self._introducing: set[str] = set()
        """The addresses at which an introduction is under way."""
        self._listener: socket.socket | None = None
        self._accepting: asyncio.Task[None] | None = None
        self._group: asyncio.TaskGroup | None = None
        self._is_closed = False

    # -- lifecycle

    async def bind(self) -> None:
        """Bind the port; nothing is accepted before `run`. Raises Unavailable if that fails."""
        host, port = self._listen
        try:
            addresses = await asyncio.get_running_loop().getaddrinfo(
                host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
            family, kind, protocol, _, address = addresses[0]
            listener = socket.socket(family, kind, protocol)
        except OSError as error:
            raise self._bind_error(error) from error
        try:
            listener.setblocking(False)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(address)
        except OSError as error:
            listener.close()
            raise self._bind_error(error) from error
        self._listener = listener

    def _bind_error(self, error: OSError) -> Unavailable:
        host, port = self._listen
        return Unavailable(
            f"the raft port {host}:{port} cannot be used: {error.strerror or error}",
            remedy="Stop the program that uses it, or choose another: `pyswarm node update --raft-port PORT self`.",
        )

    async def run(self) -> None:
        """Accept and dial until cancelled."""
        listener = self._listener
        assert listener is not None, "bind must be called before run"
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                for peer in list(self._peers.values()):
                    peer.start(group)
                listener.listen(LISTEN_BACKLOG)
                self._accepting = group.create_task(self._accept(listener, group), name="raft-accept")
                if self._clocks is not None:
                    group.create_task(self._send_clock_samples(self._clocks), name="raft-clock-samples")
                await asyncio.get_running_loop().create_future()
        finally:
            self._group = None
            self.close()

    async def _send_clock_samples(self, clocks: ClockExchange) -> None:
        while True:
            await asyncio.sleep(CLOCK_SAMPLE_SECONDS)
            sample = clocks.sample()
            for raft_id in {i.sender.raft_id for i in self._accepted if i.sender}:
                self.send(raft_id, sample)

    def close(self) -> None:
        """Close every link at once. Idempotent."""
        self._is_closed = True
        if self._accepting is not None:
            # The task closes the listener, because the event loop polls it until the task has ended.
            self._accepting.cancel()
        elif self._listener is not None:
            self._listener.close()
        for incoming in list(self._accepted):
            incoming.abort()
        for raft_id in list(self._peers):
            self._remove(raft_id)

    async def replace_links(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Redial every peer, and end the accepted streams whose certificate (PEM) is no longer trusted.

        Returns once no link is left that was dialled before the call. `is_trusted` also checks all later links, so it
        must use the current roots.
        """
        self._is_trusted = is_trusted
        for incoming in [stream for stream in self._accepted if not is_trusted(stream.certificate)]:
            incoming.abort()
        peers = list(self._peers.values())
        for peer in peers:
            peer.is_outdated = True
            peer.link_changed.set()
        for peer in peers:
            await peer.until_up_to_date()

    # -- guard.Network

    def send(self, raft_id: str, message: Frame) -> None:
        peer = self._peers.get(raft_id)
        if peer is not None:
            peer.send(message)

    def seconds_since_ack(self, raft_id: str) -> float:
        peer = self._peers.get(raft_id)
        return peer.seconds_since_ack() if peer is not None else inf

    def flush(self) -> None:
        """Write the frames queued in this loop iteration. Without an explicit call, this runs in the next one.

        Writes are batched and done last, because a write wakes the receiver, which then competes for the CPU with the
        remaining work here. That costs more than the frame itself.
        """
        peers, self._unwritten = self._unwritten, []
        self._encoded = (None, b"")
        for peer in peers:
            peer.write_frames()

    def encoded(self, message: Frame) -> bytes:
        """Return the frame of a message that is about to be sent."""
        last, frame = self._encoded
        if message is not last:
            frame = encode_frame(message)
            self._encoded = (message, frame)
        return frame

    def flush_later(self, peer: "_Peer") -> None:
        """Schedule a flush of the frames that are queued for `peer`."""
        if not self._unwritten:
            asyncio.get_running_loop().call_soon(self.flush)
        self._unwritten.append(peer)

    def add_peer(self, member: Member) -> None:
        """Keep a link to `member` from now on."""
        self._unknown_peers.discard(member.raft_id)
        self._add(member)

    def move_peer(self, member: Member) -> None:
        """Dial `member` at its new address, if it is dialled at all."""
        peer = self._peers.get(member.raft_id)
        if peer is not None and peer.member != member:
            self._remove(member.raft_id)
            self._handler.link_down(member.raft_id)
            self._add(member)

    def drop_peer(self, raft_id: str) -> None:
        self._unknown_peers.discard(raft_id)
        self._remove(raft_id)
        for incoming in [i for i in self._accepted if i.sender is not None and i.sender.raft_id == raft_id]:
            incoming.abort()

    def _add(self, member: Member) -> None:
        if member.raft_id == self._self.raft_id or member.raft_id in self._peers or self._is_closed:
            return
        peer = self._peers[member.raft_id] = _Peer(self, member)
        if self._group is not None:
            peer.start(self._group)

    def _remove(self, raft_id: str) -> None:
        peer = self._peers.pop(raft_id, None)
        if peer is not None:
            peer.stop()

    # -- addresses.Links

    def linked_peers(self) -> list[Member]:
        return [peer.member for peer in self._peers.values() if peer.is_linked]

    def share_addresses(self, addresses: PeerAddresses) -> None:
        for raft_id in {i.sender.raft_id for i in self._accepted if i.sender}:
            self.send(raft_id, addresses)

    def introduce(self, raft_addr: str) -> None:
        if self._group is not None and not self._is_closed and raft_addr not in self._introducing:
            self._introducing.add(raft_addr)
            self._group.create_task(self._introduce(raft_addr), name="raft-introduction")

    async def _introduce(self, raft_addr: str) -> None:
        try:
            transport, outgoing = await self._open(raft_addr, await resolve(raft_addr), asyncio.Event())
            with closing(transport):
                node_id = self._authenticate_dialled(transport)
                peer = next((peer for peer in self._peers.values() if peer.member.node_id == node_id), None)
                is_linked = peer is not None and peer.is_linked
                if not (self._is_closed or is_linked or node_id == self._self.node_id):
                    transport.write(self._hello(peer.member.raft_id if peer else "", is_introduction=True))
                await asyncio.sleep(INTRODUCTION_SECONDS)
                if peer is not None and outgoing.reply == Removed(self._self.node_id):
                    self._handler.on_removed(peer.member)
        except _DIAL_ERRORS as error:
            # Most of these addresses are guesses. `dial` warns about the member that is missing.
            log.debug("found no manager", addr=raft_addr, reason=_reason(error))
        finally:
            self._introducing.discard(raft_addr)

    # -- called by the connections

    async def _accept(self, listener: socket.socket, group: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        with listener:
            while True:
                try:
                    connection, _ = await loop.sock_accept(listener)
                except OSError as error:
                    log.warning("failed to accept a raft connection", reason=_reason(error))
                    await asyncio.sleep(ACCEPT_RETRY_SECONDS)
                else:
                    group.create_task(self._handshake(connection), name="raft-handshake")

    async def _handshake(self, connection: socket.socket) -> None:
        """Perform the server side of the TLS handshake; `accepted` is called when it completes."""
        incoming = _Incoming(self, connection)
        try:
            try:
                _enable_keepalive(connection)
                context, _ = self._tls()
            except BaseException:
                connection.close()
                raise
            async with self._timeouts.timeout(HANDSHAKE_SECONDS):
                await asyncio.get_running_loop().connect_accepted_socket(
                    lambda: incoming, connection, ssl=context, ssl_shutdown_timeout=HANDSHAKE_SECONDS
                )
        except ConnectionResetError:
            # `join` and `doctor` test the port in this way. A manager that gives up logs its own reason.
            log.debug("connection closed before the end of the handshake", remote=incoming.remote)
        except (OSError, SwarmError) as error:
            # ssl.SSLError and the handshake timeout are both OSError.
            log.warning("connection between managers refused", remote=incoming.remote, reason=_reason(error))

    def accepted(self, incoming: "_Incoming", transport: asyncio.Transport) -> NodeIdentity | Removed | None:
        """Authenticate a connection. Return the peer's identity, a removal notice to send, or None to abort."""
        if self._is_closed:
            return None
        try:
            identity, certificate = self._identity(transport)
            incoming.certificate = certificate
            if self._is_removed(identity.node_id):
                # Notify it even if its certificate has expired, or two removed managers could form a cluster.
                reason = f"node {identity.node_id} was removed from the cluster"
                log.warning("connection between managers refused", remote=incoming.remote, reason=reason)
                return Removed(identity.node_id)
            self._check_time(certificate)
        except SwarmError as error:
            log.warning("connection between managers refused", remote=incoming.remote, reason=_reason(error))
            return None
        self._accepted.add(incoming)
        return identity

    def handle_hello(self, hello: Hello, identity: NodeIdentity, source: str) -> None:
        """Check the first frame, which came from `source`, against the certificate. Raises PermissionDenied."""
        sender = hello.sender
        if hello.protocol != PROTOCOL:
            raise PermissionDenied(f"{sender.node_id} speaks protocol {hello.protocol}, this manager {PROTOCOL}")
        if sender.node_id != identity.node_id:
            raise PermissionDenied(f"node {identity.node_id} claims to be {sender.node_id}")
        # A member whose log is behind may not know this manager's raft id.
        is_member_introduction = hello.is_introduction and sender.raft_id in self._peers
        if hello.receiver_raft_id != self._self.raft_id and not is_member_introduction:
            raise PermissionDenied(f"{sender.node_id} connected to an earlier raft id of this node")
        if sender.raft_id == self._self.raft_id:
            raise PermissionDenied(f"{sender.node_id} claims this member's own raft id")
        self._check_not_duplicate(sender, source)
        if refusal := self._handler.admit(sender):
            raise PermissionDenied(refusal)
        if sender.raft_id not in self._peers:
            if len(self._unknown_peers) >= UNKNOWN_PEERS_MAX:
                raise PermissionDenied(f"{sender.node_id} rejected: too many unknown managers are connected")
            self._unknown_peers.add(sender.raft_id)
            self._add(sender)
        else:
            self.move_peer(sender)
            self._peers[sender.raft_id].note_incoming()
        if hello.clock is not None and self._clocks is not None:
            self._clocks.received(sender, hello.clock)

    def _check_not_duplicate(self, sender: Member, source: str) -> None:
        """Allow one machine per raft id: the one at the member's address, or else the one that connected first.

        A manager that has moved is accepted once its old stream has ended, which keepalives ensure within seconds.
        Machines behind one NAT gateway have the same source, and differ only in what they advertise.
        """
        duplicates = [
            incoming
            for incoming in self._accepted
            if incoming.sender is not None
            and incoming.sender.raft_id == sender.raft_id
            and (incoming.source, incoming.sender) != (source, sender)
        ]
        peer = self._peers.get(sender.raft_id)
        if duplicates and (peer is None or peer.member != sender or source not in peer.ips):
            raise PermissionDenied(
                f"duplicate node identity: manager {sender.node_id} is already connected from {duplicates[0].source}"
            )
        for duplicate in duplicates:
            duplicate.abort()

    def receive(self, sender: Member, frame: memoryview) -> None:
        message = decode(frame)
        if isinstance(message, Hello | Removed):
            raise BadMessage(f"{sender.node_id} sent a handshake frame on an established stream")
        if isinstance(message, PeerAddresses):
            self._handler.received_addresses(sender, message)
        elif not isinstance(message, ClockSample):
            self._handler.received(sender, message)
        elif self._clocks is not None:
            self._clocks.received(sender, message)

    def closed(self, incoming: "_Incoming") -> None:
        self._accepted.discard(incoming)
        sender = incoming.sender
        if sender is None:
            return
        if any(other.sender is not None and other.sender.raft_id == sender.raft_id for other in self._accepted):
            # The peer has reconnected: its old stream may be reported closed after the new one opens.
            return
        peer = self._peers.get(sender.raft_id)
        if peer is not None and not peer.is_linked:
            # A dead peer's last messages may have been read after the link to it was lost, and taken for signs of life.
            self.link_down(sender.raft_id)
        if sender.raft_id in self._unknown_peers:
            self._unknown_peers.discard(sender.raft_id)
            self._remove(sender.raft_id)

    async def dial(self, peer: "_Peer") -> None:
        """Keep a link to one peer: dial, wait until it is lost, dial again."""
        loop = asyncio.get_running_loop()
        member = peer.member
        attempt = 0
        logged_reason = ""
        while True:
            try:
                transport, outgoing = await self._connect(peer)
                try:
                    linked_at = loop.time()
                    peer.linked(transport)
                    while not outgoing.is_lost:
                        if peer.is_outdated:
                            transport, outgoing = await self._replace_link(peer, outgoing)
                        else:
                            peer.link_changed.clear()
                            await peer.link_changed.wait()
                    if outgoing.reply == Removed(self._self.node_id):
                        self._handler.on_removed(member)
                    attempt = 0 if loop.time() - linked_at > 1.0 else attempt + 1
                    logged_reason = ""
                finally:
                    peer.unlinked()
                    if not peer.is_stopped:
                        transport.abort()
            except _DIAL_ERRORS as error:
                # Each reason is logged once, not on every attempt.
                if _reason(error) != logged_reason:
                    logged_reason = _reason(error)
                    log.warning(
                        "failed to connect to manager", node=member.node_id, addr=member.raft_addr, reason=logged_reason
                    )
                attempt += 1
            await peer.wait_to_redial(REDIAL.delay_seconds(attempt, self._entropy.uniform(0, 1)))

    async def _connect(self, peer: "_Peer") -> tuple[asyncio.Transport, "_Outgoing"]:
        """Return an authenticated stream on which the Hello is sent."""
        member = peer.member
        # Reusing the last result keeps the quorum through an outage of DNS.
        peer.ips = await resolve(member.raft_addr, fallback=peer.ips)
        peer.is_outdated = False
        transport, outgoing = await self._open(member.raft_addr, peer.ips, peer.link_changed)
        try:
            node_id = self._authenticate_dialled(transport)
            if node_id != member.node_id:
                self.introduce(member.raft_addr)
                raise PermissionDenied(f"node {node_id}, not {member.node_id}, answers at {member.raft_addr}")
            _enable_keepalive(transport.get_extra_info("socket"))
            transport.write(self._hello(member.raft_id))
        except BaseException:
            transport.abort()
            raise
        return transport, outgoing

    async def _open(
        self, raft_addr: str, ips: tuple[str, ...], on_lost: asyncio.Event
    ) -> tuple[asyncio.Transport, "_Outgoing"]:
        """Return a TLS connection to the port of `raft_addr` at the first of `ips` that accepts one."""
        port = int(raft_addr.rpartition(":")[2])
        errors: list[OSError] = []
        for ip in ips:
            try:
                async with self._timeouts.timeout(CONNECT_SECONDS):
                    _, context = self._tls()
                    return await asyncio.get_running_loop().create_connection(
                        lambda: _Outgoing(on_lost), ip, port, ssl=context, server_hostname=MANAGER_NAME
                    )
            except OSError as error:
                errors.append(error)
        raise errors[0]

    def _hello(self, receiver_raft_id: str, *, is_introduction: bool = False) -> bytes:
        clock = self._clocks.sample() if self._clocks is not None else None
        return encode_frame(Hello(PROTOCOL, self._self, receiver_raft_id, clock, is_introduction=is_introduction))

    async def _replace_link(self, peer: "_Peer", old: "_Outgoing") -> tuple[asyncio.Transport, "_Outgoing"]:
        """Move a link to a new connection. The old one carries its messages until then."""
        peer.is_being_replaced = True
        transport, outgoing = await self._connect(peer)
        if old.is_lost:
            peer.unlinked()  # messages were lost, which Raft must know
        peer.linked(transport)
        return transport, outgoing

    def _authenticate_dialled(self, transport: asyncio.Transport) -> str:
        """Return the node id of the manager that has answered."""
        identity, certificate = self._identity(transport)
        self._check_time(certificate)
        if self._is_removed(identity.node_id):
            raise NodeRemoved(f"node {identity.node_id} was removed from the cluster")
        return identity.node_id

    def _identity(self, transport: asyncio.Transport) -> tuple[NodeIdentity, bytes]:
        """Return the peer's identity and certificate, without checking the validity period."""
        connection: ssl.SSLObject = transport.get_extra_info("ssl_object")
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None:
            raise PermissionDenied("the peer presented no certificate")
        pem = ssl.DER_cert_to_PEM_cert(certificate).encode()
        identity = identity_of(pem)
        if not self._is_trusted(pem):
            raise PermissionDenied(f"the certificate of node {identity.node_id} is from a retired root CA")
        if identity.cluster_id != self._cluster_id:
            raise PermissionDenied(f"node {identity.node_id} belongs to the cluster {identity.cluster_id}")
        if identity.role is not Role.MANAGER:
            raise PermissionDenied(f"node {identity.node_id} is not a manager")
        return identity, pem

    def link_up(self, raft_id: str) -> None:
        self._handler.link_up(raft_id)

    def link_down(self, raft_id: str) -> None:
        if not self._is_closed:
            self._handler.link_down(raft_id)


class _Peer:
    """A member to dial, and the current link to it, if any."""

    def __init__(self, owner: TlsTransport, member: Member) -> None:
        self._owner = owner
        self.member = member
        self.ips: tuple[str, ...] = ()
        """What the member's address last resolved to."""
        self._transport: asyncio.Transport | None = None
        self._frames: list[bytes] = []
        self._task: asyncio.Task[None] | None = None
        self._has_dialled_in = asyncio.Event()
        self.is_stopped = False
        self.is_outdated = False
        """This manager's certificate or roots have changed since the last dial began."""
        self.is_being_replaced = False
        self.link_changed = asyncio.Event()
        """Wakes the dialling task: the link is lost or outdated."""
        self._link_ended = asyncio.Event()

    @property
    def is_linked(self) -> bool:
        return self._transport is not None

    async def until_up_to_date(self) -> None:
        """Wait while an outdated link is in use; at most one connect timeout for each replacement."""
        while self.is_linked and (self.is_outdated or self.is_being_replaced):
            self._link_ended.clear()
            await self._link_ended.wait()

    async def wait_to_redial(self, seconds: float) -> None:
        """Wait before redialling, but stop early if the peer dials in, which shows that it is up."""
        self._has_dialled_in.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._has_dialled_in.wait()

    def note_incoming(self) -> None:
        self._has_dialled_in.set()

    def start(self, group: asyncio.TaskGroup) -> None:
        self._task = group.create_task(self._owner.dial(self), name=f"raft-dial-{self.member.node_id}")

    def stop(self) -> None:
        self.is_stopped = True
        if self._transport is not None:
            # Flush the last messages, such as a leadership transfer.
            self.write_frames()
            self._transport.close()
        if self._task is not None:
            self._task.cancel()

    def send(self, message: Frame) -> None:
        transport = self._transport
        if transport is None:
            return
        if transport.get_write_buffer_size() > SEND_BUFFER_BYTES:
            log.warning("closing the connection to a slow manager: send buffer is full", node=self.member.node_id)
            transport.abort()
            self.unlinked()
            return
        self._frames.append(self._owner.encoded(message))
        if len(self._frames) == 1:
            self._owner.flush_later(self)

    def seconds_since_ack(self) -> float:
        """Return the age of the last TCP acknowledgement, which the peer's kernel sends whatever its process does."""
        if self._transport is None or self._transport.is_closing():
            return inf
        connection: socket.socket = self._transport.get_extra_info("socket")
        try:
            tcp_info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_LAST_ACK_RECV.size)
        except OSError:
            # The socket was closed, and the link is about to be reported as down.
            return inf
        return float(_TCP_INFO_LAST_ACK_RECV.unpack(tcp_info)[0]) / 1000

    def write_frames(self) -> None:
        frames, self._frames = self._frames, []
        if self._transport is not None and frames:
            self._transport.write(frames[0] if len(frames) == 1 else b"".join(frames))

    def linked(self, transport: asyncio.Transport) -> None:
        """Send on `transport` from now on. The previous link, if any, still delivers what was already sent."""
        self.write_frames()
        replaced, self._transport = self._transport, transport
        self.is_being_replaced = False
        if replaced is None:
            self._owner.link_up(self.member.raft_id)
        else:
            replaced.close()
            self._link_ended.set()

    def unlinked(self) -> None:
        self._link_ended.set()
        if self._transport is not None:
            self._transport = None
            self._frames.clear()
            if not self.is_stopped:
                self._owner.link_down(self.member.raft_id)


class _Outgoing(asyncio.Protocol):
    """A dialled connection. The peer sends nothing on it, except possibly a removal notice."""

    def __init__(self, on_lost: asyncio.Event) -> None:
        self.is_lost = False
        self._on_lost = on_lost
        self.reply: Frame | None = None
        self._transport: asyncio.BaseTransport | None = None
        self._frames = FrameReader()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        try:
            frames = self._frames.feed(data)
            self.reply = decode(frames[0]) if frames else None
        except BadMessage as error:
            log.warning("connection between managers refused", reason=error.message)
        self._transport.abort()  # type: ignore[attr-defined]

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self.is_lost = True
        self._on_lost.set()


class _Incoming(asyncio.BufferedProtocol):
    """An accepted connection, after the TLS handshake: a Hello, then messages."""

    def __init__(self, owner: TlsTransport, connection: socket.socket) -> None:
        self._owner = owner
        self._transport: asyncio.Transport | None = None
        self._identity: NodeIdentity | None = None
        self._frames = FrameReader()
        self.remote = _remote(connection)
        self.source = host_of(self.remote)
        self.certificate = b""
        self.sender: Member | None = None
        self._is_introduction = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = stream = cast("asyncio.Transport", transport)
        match self._owner.accepted(self, stream):
            case NodeIdentity() as identity:
                self._identity = identity
            case Removed() as notice:
                stream.write(encode_frame(notice))
                stream.close()
            case None:
                stream.abort()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._frames.writable_buffer(max(sizehint, RECEIVE_BYTES))

    def buffer_updated(self, nbytes: int) -> None:
        if self._identity is None:
            # Ignore data from a peer that is being disconnected.
            return
        try:
            for frame in self._frames.received(nbytes):
                if self.sender is None:
                    self._handle_hello(frame)
                elif self._is_introduction:
                    raise BadMessage("a message follows an introduction")
                else:
                    self._owner.receive(self.sender, frame)
        except (BadMessage, PermissionDenied) as error:
            node_id = self._identity.node_id
            log.warning("connection between managers refused", remote=self.remote, node=node_id, reason=error.message)
            self.abort()

    def _handle_hello(self, frame: memoryview) -> None:
        assert self._identity is not None
        hello = decode(frame)
        if not isinstance(hello, Hello):
            raise BadMessage("the stream does not begin with a handshake")
        self._owner.handle_hello(hello, self._identity, self.source)
        self.sender, self._is_introduction = hello.sender, hello.is_introduction

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self._owner.closed(self)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


def _enable_keepalive(connection: socket.socket) -> None:
    """Enable TCP keepalives, to detect a peer that vanishes without closing, such as on power loss."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, UNACKED_TIMEOUT_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKED_TIMEOUT_SECONDS * 1000)


def _remote(connection: socket.socket) -> str:
    try:
        host, port, *_ = connection.getpeername()
    except OSError:
        # The peer has already disconnected.
        return "?"
    return f"{host}:{port}"


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError) and not error.args:
        return "the handshake timed out"
    return error.message if isinstance(error, SwarmError) else str(error) or type(error).__name__
