"""Forwarding to upstream DNS servers: the server, its clients and other servers on the loopback of a namespace."""

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest

from pyswarm.worker.dns import records, server, wire
from pyswarm.worker.dns.names_file import Writer
from pyswarm.worker.dns.upstream import ForwardPolicy
from pyswarm.worker.kernel import namespaces, rtnetlink

pytestmark = pytest.mark.kernel

OURS = ("127.0.0.11", 53)
FIRST, SECOND = "127.0.0.53", "127.0.0.54"
DEFAULT_CLIENT, OTHER, OWN_SERVER, INTERNAL = "127.1.0.2", "127.1.0.3", "127.1.0.4", "127.2.0.2"
RECORDS: list[records.Record] = [
    records.Network("n", "net", "127.1.0.0/24"),
    records.Network("i", "inner", "127.2.0.0/24", is_internal=True),
    records.Service("n", "s", "db", virtual_address="127.1.0.250"),
    records.ClientRegistration("own", OWN_SERVER, dns_servers=["192.0.2.53"]),
    records.ClientRegistration("inner", INTERNAL, dns_servers=["192.0.2.53"]),
]


class Machine:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.namespace, self.resolver_file, self._stack = folder / "machine", folder / "resolv.conf", stack
        self.resolver_file.write_text(f"nameserver {FIRST}\nnameserver {SECOND}\nsearch corp.test\n")
        with namespaces.create_and_run(self.namespace, rtnetlink.RtnetlinkSocket) as rtnl:
            stack.callback(namespaces.remove, self.namespace)
            index = rtnetlink.LOOPBACK_INDEX
            rtnl.execute([rtnetlink.link_up(index), rtnetlink.new_address(index, "192.0.2.53", 32)])
        self.first, self.second = self.socket_at((FIRST, 53)), self.socket_at((SECOND, 53))

    def socket_at(self, where: tuple[str, int], kind: int = socket.SOCK_DGRAM) -> socket.socket:
        made = self._stack.enter_context(namespaces.within(self.namespace, lambda: socket.socket(type=kind)))
        made.bind(where)
        made.settimeout(30)
        return made

    def ask(self, name: str, kind: str = "A", *, source: str = DEFAULT_CLIENT) -> socket.socket:
        client_socket = self.socket_at((source, 0))
        client_socket.sendto(dns.message.make_query(name, kind, id=7).to_wire(), OURS)
        return client_socket


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with ExitStack() as stack:
        made = Machine(tmp_path, stack)
        writer = Writer(tmp_path / "names.log", lambda: RECORDS)
        writer.replace()
        writer.close()
        sockets = made.socket_at(OURS), made.socket_at(OURS, socket.SOCK_STREAM)
        sockets[1].listen()
        over: Future[None] = Future()

        async def serve() -> None:
            names = server.DnsServer(*sockets, names_file=tmp_path / "names.log", resolver_file=made.resolver_file)
            async with asyncio.TaskGroup() as group:
                running = group.create_task(names.run())
                await asyncio.wrap_future(over)
                running.cancel()

        thread = stack.enter_context(ThreadPoolExecutor(1))
        served = thread.submit(namespaces.within, made.namespace, lambda: asyncio.run(serve()))
        yield made
        over.set_result(None)
        served.result()


def reply_to(query: dns.message.Message, code: int = wire.NOERROR, addresses: int = 1) -> dns.message.Message:
    reply = dns.message.make_response(query)
    reply.set_rcode(dns.rcode.Rcode(code))
    if not code:
        values = [f"192.0.2.{n}" for n in range(addresses)]
        reply.answer.append(dns.rrset.from_text(query.question[0].name, 60, "IN", "A", *values))
    return reply


def serve_one(other: socket.socket, code: int = wire.NOERROR, addresses: int = 1) -> tuple[int, int]:
    """Answer a question; return the port that it came from, and its id."""
    message, sender = other.recvfrom(512)
    query = dns.message.from_wire(message)
    other.sendto(reply_to(query, code, addresses).to_wire(), sender)
    return sender[1], query.id


def read_reply(client_socket: socket.socket) -> dns.message.Message:
    reply = dns.message.from_wire(client_socket.recv(65536))
    assert reply.id == 7
    return reply


def was_queried(other: socket.socket) -> bool:
    other.setblocking(False)
    with suppress(BlockingIOError):
        return bool(other.recv(512))
    return False


def test_an_unresponsive_first_server_delays_neither_local_answers_nor_the_second_server(machine: Machine) -> None:
    foreign = machine.ask("example.test")
    assert read_reply(machine.ask("db")).answer
    assert b"example" in machine.first.recv(512)

    serve_one(machine.second)

    assert read_reply(foreign).answer[0].ttl == 60


def test_the_upstream_response_code_is_passed_on_unchanged(machine: Machine) -> None:
    client_socket = machine.ask("nobody")
    serve_one(machine.first, wire.NXDOMAIN)
    assert read_reply(client_socket).rcode() == dns.rcode.NXDOMAIN


@pytest.mark.parametrize("second", [wire.NOERROR, wire.REFUSED])
def test_the_next_server_is_queried_when_one_refuses(machine: Machine, second: int) -> None:
    client_socket = machine.ask("example.test")
    serve_one(machine.first, wire.REFUSED)
    serve_one(machine.second, second)
    assert read_reply(client_socket).rcode() == second


def test_when_no_upstream_answers_the_client_gets_an_error_in_time(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "SINGLE_LABEL_POLICY", ForwardPolicy(0.01, 0.02, wire.SERVFAIL))
    assert read_reply(machine.ask("nobody")).rcode() == dns.rcode.SERVFAIL


def test_the_hosts_current_servers_are_queried_with_changing_ports_and_ids(machine: Machine) -> None:
    client_socket = machine.ask("example.test")
    serve_one(machine.first)
    read_reply(client_socket)
    machine.resolver_file.write_text("nameserver 127.0.0.55\n")
    third = machine.socket_at(("127.0.0.55", 53))

    ports, ids = zip(*[machine.ask("example.test") and serve_one(third) for _ in range(8)], strict=True)

    assert min(len(set(ports)), len(set(ids))) > 4


def test_a_reply_with_another_id_or_question_is_ignored(machine: Machine) -> None:
    client_socket = machine.ask("example.test")
    message, sender = machine.first.recvfrom(512)
    query = dns.message.from_wire(message)
    for name, id, addresses in (
        ("example.test", query.id ^ 1, 1),
        ("other.test", query.id, 2),
        ("EXAMPLE.test", query.id, 3),
    ):
        machine.first.sendto(reply_to(dns.message.make_query(name, "A", id=id), addresses=addresses).to_wire(), sender)
    assert len(read_reply(client_socket).answer[0]) == 3


def test_a_container_with_servers_of_its_own_is_answered_by_them(machine: Machine) -> None:
    own = machine.socket_at(("192.0.2.53", 53))
    client_socket = machine.ask("example.test", source=OWN_SERVER)
    serve_one(own)
    assert read_reply(client_socket).answer
    assert not was_queried(machine.first)


def test_no_query_leaves_an_internal_network(machine: Machine) -> None:
    own = machine.socket_at(("192.0.2.53", 53))
    assert read_reply(machine.ask("example.test", source=INTERNAL)).rcode() == dns.rcode.NXDOMAIN
    assert read_reply(machine.ask("example.test", source="127.9.0.2")).rcode() == dns.rcode.REFUSED
    assert not any(map(was_queried, (own, machine.first, machine.second)))


def test_a_search_domain_query_after_an_empty_answer_is_not_forwarded(machine: Machine) -> None:
    assert not read_reply(machine.ask("db", "AAAA")).answer
    assert read_reply(machine.ask("db.corp.test", "AAAA")).rcode() == dns.rcode.NXDOMAIN
    assert not was_queried(machine.first)


def test_our_name_in_a_search_domain_resolves_upstream_or_quickly_gets_nxdomain(machine: Machine) -> None:
    client_socket = machine.ask("db.corp.test")
    serve_one(machine.second)
    assert read_reply(client_socket).answer
    assert read_reply(machine.ask("db.corp.test")).rcode() == dns.rcode.NXDOMAIN


def test_a_long_reply_is_truncated_and_passed_on_whole_over_tcp(machine: Machine) -> None:
    client_socket = machine.ask("example.test")
    serve_one(machine.first, addresses=200)
    assert read_reply(client_socket).flags & dns.flags.TC
    listener, stream = (machine.socket_at(at, socket.SOCK_STREAM) for at in ((FIRST, 53), (DEFAULT_CLIENT, 0)))
    listener.listen()

    stream.connect(OURS)
    dns.query.send_tcp(stream, dns.message.make_query("example.test", "A"))
    with listener.accept()[0] as connection:
        dns.query.send_tcp(connection, reply_to(dns.query.receive_tcp(connection)[0], addresses=200))

    assert len(dns.query.receive_tcp(stream)[0].answer[0]) == 200


@pytest.mark.long
def test_one_containers_pending_queries_leave_capacity_for_anothers(machine: Machine) -> None:
    greedy, question = machine.socket_at((OTHER, 0)), dns.message.make_query("slow.test", "A", id=7).to_wire()
    for _ in range(256):
        greedy.sendto(question, OURS)
        machine.first.recv(512)
    greedy.sendto(question, OURS)
    assert read_reply(greedy).rcode() == dns.rcode.SERVFAIL

    machine.ask("example.test")

    while b"example" not in machine.first.recv(512):
        pass  # one of the others, asked again
