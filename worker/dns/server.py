"""The DNS server: one UDP and one TCP socket, which pyswarmd keeps open across restarts of this process.

Local names are answered as they are read (answers.py); other queries are forwarded, each by its own task (upstream.py).
"""

import asyncio
import random
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.worker.dns import answers, upstream, wire
from pyswarm.worker.dns.flood_filter import FloodFilter
from pyswarm.worker.dns.names_file import Reader
from pyswarm.worker.dns.upstream import ForwardPolicy, HostResolver, Server
from pyswarm.worker.dns.zone import Client, normalize_name

log = get_logger(__name__)

QUESTION_BYTES = 4_096
READ_BATCH = 32
"""How many datagrams are read before yielding to connections and replies."""
IDLE_SECONDS = 10.0
CATCH_UP_SECONDS = 5.0
"""How often the file is read while idle, so that the next query does not have to wait for that."""
FINISH_SECONDS = 0.5
ACCEPT_RETRY_SECONDS = 0.1

DEFAULT_POLICY = ForwardPolicy(0.3, 4.0, wire.SERVFAIL)
"""The total timeout is below the five seconds after which resolvers give up."""
SINGLE_LABEL_POLICY = ForwardPolicy(0.3, 2.0, wire.SERVFAIL)
"""A shorter timeout for a name without dots, which is most likely a service that does not exist yet."""
SEARCH_DOMAIN_POLICY = ForwardPolicy(0.0, 0.25, wire.NXDOMAIN)
"""For a local name with a search domain appended.

Such a host may exist, and the domain's server is usually nearby. But more likely the resolver is only trying its search
list, and will query the local name once it gets NXDOMAIN, so the timeout is short.
"""
SEARCH_SECONDS = 1.0
"""For this long after an empty answer, the same question with a search domain counts as the resolver's next try."""
EMPTY_ANSWERS_MAX = 1_024

DeferredReply = Callable[[], Awaitable[bytes]]


class DnsServer:
    def __init__(
        self, datagrams: socket.socket, listener: socket.socket, *, names_file: Path, resolver_file: Path
    ) -> None:
        self._datagrams, self._listener = datagrams, listener
        self._file = Reader(names_file)
        self._host_resolver = HostResolver(resolver_file)
        self._flood_filter = FloodFilter(datagrams)
        self._forwarded = Quota(per_client=256, total=1_024)
        self._connections = Quota(per_client=64, total=512)
        self._answered_empty: dict[tuple[str, bytes, int], float] = {}
        self._none_forwarded = asyncio.Event()
        self._none_forwarded.set()
        self._loop = asyncio.get_running_loop()

    async def run(self) -> None:
        """Answer until cancelled."""
        for sock in (self._datagrams, self._listener):
            sock.setblocking(False)
        try:
            async with asyncio.TaskGroup() as group:
                self._loop.add_reader(self._datagrams.fileno(), self._read_datagrams, group)
                try:
                    group.create_task(self._accept(group), name="accept")
                    while True:
                        self._file.zone()
                        await asyncio.sleep(CATCH_UP_SECONDS)
                finally:
                    self._loop.remove_reader(self._datagrams.fileno())
        finally:
            self._file.close()

    async def finish(self) -> None:
        """Leave further datagrams to the next server, and wait briefly for forwarded queries."""
        self._loop.remove_reader(self._datagrams.fileno())
        with suppress(TimeoutError):
            async with asyncio.timeout(FINISH_SECONDS):
                await self._none_forwarded.wait()

    def _read_datagrams(self, group: asyncio.TaskGroup) -> None:
        for _ in range(READ_BATCH):
            try:
                # Leave it in the socket until it is answered, so that the next server gets it if this one is killed.
                message, sender = self._datagrams.recvfrom(QUESTION_BYTES, socket.MSG_PEEK)
            except BlockingIOError:
                self._flood_filter.on_drained()
                return
            try:
                self._flood_filter.count(sender[0])
                reply = self._reply(message, sender[0], is_stream=False)
                if isinstance(reply, bytes):
                    self._send(reply, sender)
                else:
                    group.create_task(self._send_later(reply, sender))
            finally:
                self._datagrams.recv(1)
        self._flood_filter.on_backlog()

    async def _send_later(self, reply: DeferredReply, sender: tuple[str, int]) -> None:
        self._send(await reply(), sender)

    def _send(self, reply: bytes, sender: tuple[str, int]) -> None:
        try:
            if reply:
                self._datagrams.sendto(reply, sender)
        except OSError as error:
            log.debug("failed to send a DNS response", to=sender[0], reason=error)

    async def _accept(self, group: asyncio.TaskGroup) -> None:
        while True:
            try:
                connection, (source, _) = await self._loop.sock_accept(self._listener)
            except OSError as error:
                log.warning("failed to accept a connection", reason=error)
                await asyncio.sleep(ACCEPT_RETRY_SECONDS)
                continue
            if self._connections.acquire(source):
                group.create_task(self._serve_connection(connection, source))
            else:
                connection.close()
            await asyncio.sleep(0)  # accepting on a ready socket does not yield, so yield here

    async def _serve_connection(self, connection: socket.socket, source: str) -> None:
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            while True:
                async with asyncio.timeout(IDLE_SECONDS):
                    message = await upstream.receive_message(connection, QUESTION_BYTES)
                if not (reply := self._reply(message, source, is_stream=True)):
                    return
                response = reply if isinstance(reply, bytes) else await reply()
                async with asyncio.timeout(IDLE_SECONDS):
                    await upstream.send_message(connection, response)
                await asyncio.sleep(0)  # as in `_accept`
        except (OSError, EOFError) as error:
            log.debug("connection closed", source=source, reason=repr(error))
        finally:
            connection.close()
            self._connections.release(source)

    def _reply(self, message: bytes, source: str, *, is_stream: bool) -> bytes | DeferredReply:
        """Return the reply, or a function that gets it from upstream; empty if the message gets no reply."""
        try:
            question = wire.read_question(message)
        except wire.Unanswerable as error:
            return error.reply
        client = self._file.zone().client(source)
        if client is None or not question.is_internet:
            return wire.answer(question, wire.REFUSED)
        answer = answers.decide(client, question.name, question.kind)
        if answer is None:
            return self._prepare_forward(client, source, question, message, is_stream=is_stream)
        code, kind, values = answer
        if not values:
            if len(self._answered_empty) >= EMPTY_ANSWERS_MAX:
                self._answered_empty.clear()
            self._answered_empty[source, question.name, question.kind] = self._loop.time()
            return wire.answer(question, code)
        capacity = wire.max_values(
            question, len(values[0]), wire.STREAM_BYTES if is_stream else question.datagram_bytes
        )
        # Send the records that fit even if the answer is truncated: not every resolver retries over TCP.
        chosen = values if len(values) == 1 <= capacity else random.sample(values, min(capacity, len(values)))
        return wire.answer(question, code, kind, chosen, is_truncated=len(values) > capacity and not is_stream)

    def _prepare_forward(
        self, client: Client, source: str, question: wire.Question, message: bytes, *, is_stream: bool
    ) -> bytes | DeferredReply:
        self._host_resolver.reload()
        servers = _servers_for(client, self._host_resolver)
        if not servers:
            return wire.answer(question, wire.NXDOMAIN)
        policy = DEFAULT_POLICY if b"." in question.name else SINGLE_LABEL_POLICY
        domains = [normalize_name(domain) for domain in client.registration.dns_search] or self._host_resolver.search
        if local_name := answers.strip_search_domain(client, question.name, domains):
            answered_at = self._answered_empty.get((source, local_name, question.kind))
            if answered_at is not None and self._loop.time() - answered_at < SEARCH_SECONDS:
                return wire.answer(question, wire.NXDOMAIN)
            policy = SEARCH_DOMAIN_POLICY
        if not self._forwarded.acquire(source):
            return wire.answer(question, policy.code)
        self._none_forwarded.clear()
        return partial(
            self._forward, source, partial(upstream.forward, question, message, servers, policy, is_stream=is_stream)
        )

    async def _forward(self, source: str, forward: DeferredReply) -> bytes:
        try:
            return await forward()
        finally:
            self._forwarded.release(source)
            if not self._forwarded.taken:
                self._none_forwarded.set()


def _servers_for(client: Client, host: HostResolver) -> list[Server]:
    """Return the upstream servers. A query must not leave the networks of a container that has only internal ones."""
    registration = client.registration
    configured = [
        Server(ip, registration.namespace if client.is_container_local(ip) else "") for ip in registration.dns_servers
    ]
    if all(network.is_internal for network in client.networks):
        return [server for server in configured if server.namespace]
    return configured or [Server(ip) for ip in host.servers]


class Quota:
    """Keeps one container from starving the others: it gets `per_client` slots, or a few once `total` are in use."""

    GUARANTEED_PER_CLIENT = 4

    def __init__(self, *, per_client: int, total: int) -> None:
        self._per_client, self._total = per_client, total
        self._held: Counter[str] = Counter()
        self.taken = 0

    def acquire(self, source: str) -> bool:
        if self._held[source] >= (self._per_client if self.taken < self._total else self.GUARANTEED_PER_CLIENT):
            return False
        self._held[source] += 1
        self.taken += 1
        return True

    def release(self, source: str) -> None:
        self.taken -= 1
        self._held[source] -= 1
        if not self._held[source]:
            del self._held[source]
