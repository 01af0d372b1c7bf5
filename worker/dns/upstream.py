"""Forward DNS queries upstream: to the host's DNS servers, or to those configured for the container.

Each query uses a kernel-chosen source port and a random id. It is sent from the host's namespace, where the host's
resolver is reachable and no overlay subnet shadows it; a server that only the container reaches is queried from the
container's.
"""

import asyncio
import os
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.common.values.resolv_conf import parse_nameservers, search_domains
from pyswarm.worker.dns import wire
from pyswarm.worker.dns.zone import normalize_name

log = get_logger(__name__)

SERVERS_MAX = 3
"""The resolver's limit, according to resolv.conf(5)."""
RETRANSMIT_SECONDS = 1.0
_DATAGRAM_BYTES = wire.DATAGRAM_BYTES + 1
"""Enough to detect a reply that is longer than any client accepts."""
_TRY_NEXT_CODES = (wire.SERVFAIL, wire.NOTIMP, wire.REFUSED)


class Server(NamedTuple):
    """An upstream server. If `namespace` is set, it is queried from that container's network namespace."""

    address: str
    namespace: str = ""


class ForwardPolicy(NamedTuple):
    """The delay before the next server is queried too, the total timeout, and the response code after it."""

    next_server_delay_seconds: float
    total_seconds: float
    code: int


class HostResolver:
    """The machine's current resolv.conf."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file_version: tuple[int, ...] | None = None
        self.servers: Sequence[str] = ()
        self.search: Sequence[bytes] = ()

    def reload(self) -> None:
        try:
            stat = self._path.stat()
            version = (stat.st_ino, stat.st_ctime_ns, stat.st_size)
            if version == self._file_version:
                return
            self._file_version, text = version, self._path.read_text(errors="replace")
        except OSError:
            self._file_version, text = None, ""  # fall back to localhost, as the C library does
        self.servers = parse_nameservers(text) or ["127.0.0.1"]
        self.search = [normalize_name(domain) for domain in search_domains(text)]


async def forward(
    question: wire.Question, message: bytes, servers: Sequence[Server], policy: ForwardPolicy, *, is_stream: bool
) -> bytes:
    """Return the first conclusive reply, else the last refusal, else the code of `policy`."""
    reply = b""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + policy.total_seconds
    untried = list(servers[:SERVERS_MAX])
    async with asyncio.TaskGroup() as group:
        pending: set[asyncio.Task[bytes]] = set()
        while (untried or pending) and not _is_conclusive(reply) and (remaining := deadline - loop.time()) > 0:
            if untried:
                pending.add(group.create_task(_query(untried.pop(0), question, message, is_stream=is_stream)))
            seconds = min(remaining, policy.next_server_delay_seconds) if untried else remaining
            done, pending = await asyncio.wait(pending, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            reply = max(*(task.result() for task in done), reply, b"", key=lambda r: (_is_conclusive(r), bool(r)))
        for task in pending:
            task.cancel()
    if not reply or (policy.code != wire.SERVFAIL and not _is_conclusive(reply)):
        return wire.answer(question, policy.code)
    return wire.relayed_reply(question, reply, wire.STREAM_BYTES if is_stream else question.datagram_bytes)


def _is_conclusive(reply: bytes) -> bool:
    return bool(reply) and wire.code_of(reply) not in _TRY_NEXT_CODES


async def _query(server: Server, question: wire.Question, message: bytes, *, is_stream: bool) -> bytes:
    """Return the server's reply, or an empty one if it is unreachable."""
    message = os.urandom(2) + message[2:]
    kind = socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM
    try:
        family, *_, address = socket.getaddrinfo(server.address.encode(), 53, type=kind, flags=socket.AI_NUMERICHOST)[0]
        with _new_socket(family, kind, server.namespace) as sock:
            sock.setblocking(False)
            if is_stream:
                await asyncio.get_running_loop().sock_connect(sock, address)
                return await _over_tcp(sock, question, message)
            sock.connect(address)
            return await _over_udp(sock, question, message)
    except (OSError, EOFError) as error:
        log.debug("an upstream DNS server is unreachable", server=server.address, reason=error)
        return b""


async def _over_udp(sock: socket.socket, question: wire.Question, message: bytes) -> bytes:
    while True:
        sock.send(message)
        try:
            async with asyncio.timeout(RETRANSMIT_SECONDS):
                while True:
                    reply = await asyncio.get_running_loop().sock_recv(sock, _DATAGRAM_BYTES)
                    if wire.is_reply_to(question, message[:2], reply):
                        return reply
                    await asyncio.sleep(0)  # a flood of wrong replies must not starve the server
        except TimeoutError:
            continue


async def _over_tcp(sock: socket.socket, question: wire.Question, message: bytes) -> bytes:
    await send_message(sock, message)
    reply = await receive_message(sock, wire.STREAM_BYTES)
    return reply if wire.is_reply_to(question, message[:2], reply) else b""


async def send_message(stream: socket.socket, message: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(stream, len(message).to_bytes(2) + message)


async def receive_message(stream: socket.socket, limit_bytes: int) -> bytes:
    """Return the next message of a connection. Raises EOFError at its end, or when the message is too long."""
    length = int.from_bytes(await _receive_exactly(stream, 2))
    if length > limit_bytes:
        raise EOFError(f"message too long: {length} bytes")
    return await _receive_exactly(stream, length)


async def _receive_exactly(stream: socket.socket, count: int) -> bytes:
    received = bytearray()
    while len(received) < count:
        if not (chunk := await asyncio.get_running_loop().sock_recv(stream, count - len(received))):
            raise EOFError("connection closed")
        received += chunk
    return bytes(received)


def _new_socket(family: int, kind: int, namespace: str) -> socket.socket:
    if not namespace:
        return socket.socket(family, kind)
    # Imported lazily: few nodes have such a container, and entering a namespace needs ctypes, which costs memory.
    from pyswarm.worker.kernel import namespaces

    return namespaces.within(Path(namespace), lambda: socket.socket(family, kind))
