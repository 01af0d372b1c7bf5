"""Forward DNS queries upstream: to the host's DNS servers, or to those configured for the container.

Each query uses a kernel-chosen source port and a random id. It is sent from the host's namespace, where the host's
resolver is reachable and no overlay subnet is in the way; a server that only the container reaches is queried from the
container's.
"""

import asyncio
import os
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from pyswarm.proto.codec.name_servers import name_servers, search_domains
from pyswarm.proto.log import get_logger
from pyswarm.worker.names import wire
from pyswarm.worker.names.zone import small

log = get_logger(__name__)

SERVERS_MAX = 3
"""As many as a resolver uses, according to resolv.conf(5)."""
AGAIN_SECONDS = 1.0
_DATAGRAM_BYTES = wire.DATAGRAM_BYTES + 1
"""Enough to detect a reply that is longer than any client accepts."""
_ASK_ANOTHER = (wire.SERVFAIL, wire.NOTIMP, wire.REFUSED)


class Server(NamedTuple):
    """`namespace` is the container's if the server is queried from there."""

    address: str
    namespace: str = ""


class Patience(NamedTuple):
    """The delay before the next server is queried too, the total timeout, and the response code after it."""

    next_seconds: float
    total_seconds: float
    code: int


class MachinesResolver:
    """The machine's resolv.conf as it is now."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seen: tuple[int, ...] | None = None
        self.servers: Sequence[str] = ()
        self.search: Sequence[bytes] = ()

    def look(self) -> None:
        try:
            found = self._path.stat()
            seen = (found.st_ino, found.st_ctime_ns, found.st_size)
            if seen == self._seen:
                return
            self._seen, text = seen, self._path.read_text(errors="replace")
        except OSError:
            self._seen, text = None, ""  # as the machine's own programs take it
        self.servers = name_servers(text) or ["127.0.0.1"]
        self.search = [small(domain) for domain in search_domains(text)]


async def pass_on(
    question: wire.Question, message: bytes, servers: Sequence[Server], patience: Patience, *, is_stream: bool
) -> bytes:
    """Return the first conclusive reply, else the last refusal, else the code of `policy`."""
    reply = b""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + patience.total_seconds
    waiting = list(servers[:SERVERS_MAX])
    async with asyncio.TaskGroup() as group:
        asked: set[asyncio.Task[bytes]] = set()
        while (waiting or asked) and not _says_something(reply) and (left := deadline - loop.time()) > 0:
            if waiting:
                asked.add(group.create_task(_ask(waiting.pop(0), question, message, is_stream=is_stream)))
            seconds = min(left, patience.next_seconds) if waiting else left
            done, asked = await asyncio.wait(asked, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            reply = max(*(task.result() for task in done), reply, b"", key=lambda r: (_says_something(r), bool(r)))
        for task in asked:
            task.cancel()
    if not reply or (patience.code != wire.SERVFAIL and not _says_something(reply)):
        return wire.answer(question, patience.code)
    return wire.passed_back(question, reply, wire.STREAM_BYTES if is_stream else question.datagram_bytes)


def _says_something(reply: bytes) -> bool:
    return bool(reply) and wire.code_of(reply) not in _ASK_ANOTHER


async def _ask(server: Server, question: wire.Question, message: bytes, *, is_stream: bool) -> bytes:
    """Return the server's reply, nothing when it is not reached."""
    message = os.urandom(2) + message[2:]
    kind = socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM
    try:
        family, *_, where = socket.getaddrinfo(server.address.encode(), 53, type=kind, flags=socket.AI_NUMERICHOST)[0]
        with _new_socket(family, kind, server.namespace) as own:
            own.setblocking(False)
            if is_stream:
                await asyncio.get_running_loop().sock_connect(own, where)
                return await _over_stream(own, question, message)
            own.connect(where)
            return await _by_datagrams(own, question, message)
    except (OSError, EOFError) as error:
        log.debug("an upstream DNS server is unreachable", server=server.address, reason=error)
        return b""


async def _by_datagrams(own: socket.socket, question: wire.Question, message: bytes) -> bytes:
    while True:
        own.send(message)
        try:
            async with asyncio.timeout(AGAIN_SECONDS):
                while True:
                    reply = await asyncio.get_running_loop().sock_recv(own, _DATAGRAM_BYTES)
                    if wire.is_reply_to(question, message[:2], reply):
                        return reply
                    await asyncio.sleep(0)  # a flood of wrong replies must not starve the server
        except TimeoutError:
            continue


async def _over_stream(own: socket.socket, question: wire.Question, message: bytes) -> bytes:
    await send_message(own, message)
    reply = await receive_message(own, wire.STREAM_BYTES)
    return reply if wire.is_reply_to(question, message[:2], reply) else b""


async def send_message(stream: socket.socket, message: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(stream, len(message).to_bytes(2) + message)


async def receive_message(stream: socket.socket, limit_bytes: int) -> bytes:
    """Return the next message of a connection. Raises EOFError at its end, or when the message is too long."""
    length = int.from_bytes(await _exactly(stream, 2))
    if length > limit_bytes:
        raise EOFError(f"a message of {length} bytes")
    return await _exactly(stream, length)


async def _exactly(stream: socket.socket, count: int) -> bytes:
    received = bytearray()
    while len(received) < count:
        if not (piece := await asyncio.get_running_loop().sock_recv(stream, count - len(received))):
            raise EOFError("the connection has ended")
        received += piece
    return bytes(received)


def _new_socket(family: int, kind: int, namespace: str) -> socket.socket:
    if not namespace:
        return socket.socket(family, kind)
    # Imported lazily: few nodes have such a container, and entering a namespace needs ctypes, which costs memory.
    from pyswarm.worker.network import namespaces

    return namespaces.within(Path(namespace), lambda: socket.socket(family, kind))
