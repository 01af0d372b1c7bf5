"""DNS on a real kernel: the worker's controller, pyswarmd and the server, queried from containers' namespaces."""

import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest
from lib.network.names_node import CONTAINERS, NamesNode, until

from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.values.resolv_conf import DnsDefaults
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns.controller import DnsController
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates, as_update
from pyswarm.worker.supervisor.dns_daemon import DnsDaemon

pytestmark = [pytest.mark.kernel, pytest.mark.long]

RESOLVER = ("127.0.0.11", 53)
VIEWS, _ = apply_updates(
    Views(),
    [
        NetworkUpdate(
            networks=(
                NetworkViewUpdate(
                    "n",
                    NetworkSettings("back", "10.0.0.0/20", "10.0.0.1"),
                    (
                        *(Endpoint(address, 1, name, name) for name, address in CONTAINERS.items()),
                        *(Endpoint(f"10.0.1.{n}", 2, f"c{n}", f"db.{n}", (), "s", True) for n in range(200)),
                    ),
                    (NetworkService("s", "db", virtual_address="10.0.15.254"),),
                ),
            )
        )
    ],
)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamesNode]:
    made = NamesNode(tmp_path_factory.mktemp("n"))
    try:
        made.build()
        made.start_supervisor()
        yield made
    finally:
        made.take_down()


@pytest.fixture
async def names(node: NamesNode) -> AsyncIterator[DnsController]:
    """Of a worker that has just started. Other names are forwarded to an address without a listener."""
    made = DnsController(node.paths)
    await made.converge(VIEWS)
    for name, address in CONTAINERS.items():
        await made.register_client(name, node.containers[name], address=address, dns_servers=["127.0.0.2"])
    yield made
    await made.close()


def question(name: str, kind: str = "A") -> bytes:
    return dns.message.make_query(name, kind).to_wire()


def read_reply(client_socket: socket.socket) -> dns.message.Message:
    return dns.message.from_wire(client_socket.recv(65536))


def ask(node: NamesNode, name: str, *, server: tuple[str, int] = RESOLVER, who: str = "a") -> list[str]:
    with node.socket_in(who) as client_socket:
        client_socket.connect(server)
        client_socket.send(question(name))
        return [str(value) for records in read_reply(client_socket).answer for value in records]


def output_in(namespace: Path, *command: str) -> str:
    return namespaces.within(namespace, lambda: subprocess.check_output(command, text=True))


async def test_an_update_is_visible_to_the_next_query_once_follow_returns(
    node: NamesNode, names: DnsController
) -> None:
    views = VIEWS
    for last in range(200, 220):
        moved = NetworkService("s", "db", virtual_address=f"10.0.15.{last}")
        views, changes = apply_updates(views, [NetworkUpdate(networks=(NetworkViewUpdate("n", services=(moved,)),))])
        await names.follow(views, changes)

        assert ask(node, "db") == [moved.virtual_address]


async def test_real_resolvers_find_a_slot_and_a_missing_one_is_not_forwarded_with_any_search_domain(
    node: NamesNode, names: DnsController, tmp_path: Path
) -> None:
    member = "zk-{}.zk.shop.svc.cluster.local".format
    update = NetworkViewUpdate(
        "n",
        endpoints=(Endpoint("10.0.2.1", 2, "z", "zk.1", (f"{member(0)}.",), "z"),),
        services=(NetworkService("z", "zk", task_aliases=(member("*"),)),),
    )
    await names.follow(*apply_updates(VIEWS, [NetworkUpdate(networks=(update,))]))
    container = node.containers["a"]
    await names.register_client(
        "a", container, address=CONTAINERS["a"], dns_servers=["127.0.0.2"], dns_search=["corp.test"]
    )
    (resolv_conf := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.11\nsearch corp.test\noptions ndots:0\n")

    def run(line: str) -> str:
        script = f"mount --bind {resolv_conf} /etc/resolv.conf && {{ {line} || echo failed; }}"
        return output_in(container, "unshare", "--mount", "sh", "-c", script)

    with node.socket_in("a") as upstream:
        upstream.bind(("127.0.0.2", 53))
        assert run(f"getent -s dns ahostsv4 {member(0)}").split()[0] == "10.0.2.1"
        assert run("getent -s dns hosts 10.0.2.1").split() == ["10.0.2.1", member(0)]
        assert "Address: 10.0.2.1" in run(f"busybox nslookup {member(0)}")
        for missing in (member(1), "other.shop.svc.cluster.local"):
            assert run(f"getent -s dns ahosts {missing}") == "failed\n"
            assert run(f"busybox nslookup {missing}").endswith("failed\n")
        upstream.setblocking(False)
        with pytest.raises(BlockingIOError):
            upstream.recv(512)


@pytest.mark.usefixtures("names")
def test_more_addresses_than_fit_are_truncated_and_all_returned_over_tcp(node: NamesNode) -> None:
    with node.socket_in("a") as client_socket:
        client_socket.sendto(question("tasks.db"), RESOLVER)
        short = read_reply(client_socket)
    with node.socket_in("a", socket.SOCK_STREAM) as stream:
        stream.connect(RESOLVER)
        stream.sendall((len(asked := question("tasks.db")).to_bytes(2) + asked) * 2)
        first, second = ([str(value) for value in dns.query.receive_tcp(stream)[0].answer[0]] for _ in range(2))

    assert short.flags & dns.flags.TC
    assert len(short.answer[0]) == 30
    assert sorted(first) == sorted(second) == sorted(f"10.0.1.{n}" for n in range(200))
    assert first != second


@pytest.mark.usefixtures("names")
@pytest.mark.parametrize("firewall", ["", "policy drop; ct state established accept;"])
def test_two_queries_from_one_port_are_both_answered(node: NamesNode, firewall: str) -> None:
    container = node.containers["a"]
    assert output_in(container, "nft", "list", "ruleset") == "", (
        "nothing is translated, so nothing can race for an entry"
    )
    output_in(container, "nft", f"table ip own {{ chain in {{ type filter hook input priority 0; {firewall} }}; }}")
    with node.socket_in("a") as client_socket:
        client_socket.connect(RESOLVER)
        for _ in range(200):
            client_socket.send(question("db", "A"))
            client_socket.send(question("db", "AAAA"))
            assert [len(read_reply(client_socket).answer) for _ in range(2)] == [1, 0]
    output_in(container, "nft", "delete table ip own")


@pytest.mark.usefixtures("names")
def test_the_machines_firewall_and_its_own_port_53_do_not_matter(node: NamesNode) -> None:
    output_in(node.machine, "nft", "table ip own { chain in { type filter hook input priority 0; policy drop; }; }")
    with node.socket_in("machine") as other_server:
        other_server.bind(("0.0.0.0", 53))
        assert ask(node, "db") == ["10.0.15.254"]
    output_in(node.machine, "nft", "delete table ip own")


@pytest.mark.usefixtures("names")
def test_a_fragmented_answer_arrives(node: NamesNode) -> None:
    output_in(node.paths.overlay_namespace, "ip", "link", "set", "to-b", "mtu", "576")
    with node.socket_in("b") as client_socket:
        client_socket.connect(RESOLVER)
        client_socket.send(dns.message.make_query("tasks.db", "A", payload=4096).to_wire())
        assert len(read_reply(client_socket).answer[0]) == 74


@pytest.mark.parametrize(("own", "upstream"), [([], "127.0.0.3"), (["127.0.0.2"], "127.0.0.2")])
async def test_the_nodes_default_server_is_the_upstream_of_a_container_that_names_none(
    node: NamesNode, own: list[str], upstream: str
) -> None:
    async with AsyncExitStack() as stack:
        names = DnsController(node.paths, DnsDefaults(servers=("127.0.0.3",)))
        stack.push_async_callback(names.close)
        await names.converge(VIEWS)
        await names.register_client("a", node.containers["a"], address=CONTAINERS["a"], dns_servers=own)
        server, client_socket = (stack.enter_context(node.socket_in("a")) for _ in range(2))
        server.bind((upstream, 53))
        client_socket.sendto(question("example.test"), RESOLVER)

        assert str(dns.message.from_wire(server.recv(512)).question[0].name) == "example.test."


@pytest.mark.parametrize("address", ["127.0.0.2", CONTAINERS["a"]])
async def test_a_server_that_only_the_container_reaches_is_queried_from_its_namespace(
    node: NamesNode, names: DnsController, address: str
) -> None:
    await names.register_client("a", node.containers["a"], address=CONTAINERS["a"], dns_servers=["127.0.0.11", address])
    with node.socket_in("a") as own_server, node.socket_in("a") as client_socket:
        own_server.bind((address, 53))
        client_socket.sendto(question("example.test"), RESOLVER)
        asked, sender = own_server.recvfrom(512)
        reply = dns.message.make_response(dns.message.from_wire(asked))
        reply.answer.append(dns.rrset.from_text("example.test.", 60, "IN", "A", "192.0.2.7"))
        own_server.sendto(reply.to_wire(), sender)

        assert read_reply(client_socket).answer == reply.answer


async def test_a_container_that_started_without_a_network_is_answered_from_the_queried_address(
    node: NamesNode, names: DnsController
) -> None:
    container, old = node.containers["b"], ["192.0.2.53", "192.0.2.54"]
    await names.register_client(
        "b", container, address=CONTAINERS["b"], dns_servers=[], redirects=[*old, "::1", "127.0.0.1"]
    )
    await names.register_client("b", container, address=CONTAINERS["b"], dns_servers=[])

    for server in (*old, "127.0.0.11"):
        assert ask(node, "db", server=(server, 53), who="b") == ["10.0.15.254"]
        with node.socket_in("b", socket.SOCK_STREAM) as stream:
            stream.connect((server, 53))
            dns.query.send_tcp(stream, question("db"))
            assert dns.query.receive_tcp(stream)[0].answer
    await names.unregister_client("b")
    assert output_in(container, "nft", "list", "ruleset") == ""


@pytest.mark.usefixtures("names")
def test_a_query_from_the_containers_own_address_is_answered(node: NamesNode) -> None:
    with node.socket_in("a") as client_socket:
        client_socket.bind((CONTAINERS["a"], 0))
        client_socket.sendto(question("db"), RESOLVER)
        assert read_reply(client_socket).answer


async def test_a_dns_server_that_is_not_an_ip_address_is_refused(node: NamesNode, names: DnsController) -> None:
    with pytest.raises(InvalidArgument, match="invalid IP address"):
        await names.register_client(
            "a", node.containers["a"], address=CONTAINERS["a"], dns_servers=[], redirects=["} flush"]
        )


@pytest.mark.usefixtures("names")
def test_other_containers_get_answers_while_one_floods_the_server_or_sends_garbage(node: NamesNode) -> None:
    ask(node, "db")
    server = node.server()
    with ExitStack() as stack:
        flooder, client_socket = stack.enter_context(node.socket_in("b")), stack.enter_context(node.socket_in("a"))
        for _ in range(80):
            stack.enter_context(node.socket_in("b", socket.SOCK_STREAM)).connect(RESOLVER)
        noise = [question("tasks.db"), question("example.test"), b"", b"\0" * 12, b"\0\0\1\0\0\1" + b"\xc0" * 40]
        for _ in range(50):
            for message in noise * 100:
                flooder.sendto(message, RESOLVER)
            client_socket.sendto(question("db"), RESOLVER)

        assert all(read_reply(client_socket).answer for _ in range(50))
        stream = stack.enter_context(node.socket_in("a", socket.SOCK_STREAM))
        stream.connect(RESOLVER)
        dns.query.send_tcp(stream, question("db"))
        assert dns.query.receive_tcp(stream)[0].answer
    assert node.server() == server
    assert "ERROR" not in (node.paths.logs / "pyswarm-names.log").read_text()


@pytest.mark.usefixtures("names")
def test_no_query_is_lost_when_the_server_is_killed(node: NamesNode) -> None:
    ask(node, "db")
    for _ in range(3):
        server = node.server()
        assert server is not None
        with node.socket_in("a") as client_socket:
            for id in range(100):
                client_socket.sendto(id.to_bytes(2) + question("db")[2:], RESOLVER)
                if id == 50:
                    server.signal(signal.SIGKILL)
            missing = set(range(100))
            while missing:
                missing.discard(read_reply(client_socket).id)


@pytest.mark.usefixtures("names")
def test_the_next_pyswarmd_adopts_the_server_and_can_start_another(node: NamesNode) -> None:
    ask(node, "db")
    server = node.server()
    assert server is not None
    node.end_supervisor(signal.SIGKILL)
    assert ask(node, "db")

    node.start_supervisor()

    assert [(daemon["name"], daemon["pid"]) for daemon in node.request("status")["daemons"]] == [
        ("pyswarm-names", server.pid)
    ]
    node.kill_server()
    assert ask(node, "db")


@pytest.mark.usefixtures("names")
def test_the_server_outlives_a_pyswarmd_that_is_stopped_and_is_replaced_by_the_next(node: NamesNode) -> None:
    ask(node, "db")
    before = node.server()
    node.end_supervisor(signal.SIGTERM)
    assert ask(node, "db")
    assert node.server() == before

    node.start_supervisor()

    assert ask(node, "db")
    assert node.server() not in (None, before)


@pytest.mark.usefixtures("names")
def test_the_next_pyswarmd_starts_a_server_that_was_killed_with_the_last(node: NamesNode) -> None:
    ask(node, "db")
    node.end_supervisor(signal.SIGKILL)
    node.kill_server()

    node.start_supervisor()

    assert ask(node, "db")


async def test_the_server_stops_some_time_after_the_last_network_and_starts_with_the_next_container(
    node: NamesNode, names: DnsController
) -> None:
    server, (nothing, gone) = node.server(), apply_updates(VIEWS, [NetworkUpdate(gone_networks=("n",))])
    for turn in ((nothing, gone), apply_updates(nothing, [as_update(VIEWS)]), (nothing, gone)):
        await names.follow(*turn)
        await names.stop_if_idle()
        assert node.server() == server
        assert not turn[0].networks or ask(node, "db") == ["10.0.15.254"]

    await names.stop_if_idle()

    assert node.server() is None
    assert not list(node.paths.run.glob("*names*"))
    await names.converge(VIEWS)
    assert node.request("status")["daemons"] == []
    await names.register_client("a", node.containers["a"], address=CONTAINERS["a"], dns_servers=[])
    assert ask(node, "db")


@pytest.mark.usefixtures("names")
def test_leave_keeps_the_server_running_while_standalone_containers_use_it(node: NamesNode) -> None:
    node_file.write(node.paths.node_file, NodeRecord(node_id="n", cluster_id="c", role="worker"))
    server = node.server()

    assert node.request("leave")["ok"]

    assert node.server() == server
    assert ask(node, "db")


@pytest.mark.usefixtures("names")
def test_leave_ends_the_server_also_when_no_worker_does(node: NamesNode) -> None:
    node_file.write(node.paths.node_file, NodeRecord(node_id="n", cluster_id="c", role="worker"))
    node.paths.network_file.parent.mkdir(parents=True, exist_ok=True)
    node.paths.network_file.touch()  # what a worker leaves that was killed

    assert node.request("leave")["ok"]

    assert node.server() is None
    assert not list(node.paths.run.glob("*names*"))


async def test_after_a_boot_the_server_is_not_started_for_leftover_files(tmp_path: Path) -> None:
    paths = NodePaths(tmp_path)
    paths.run.mkdir(parents=True)
    for file in (paths.names_file, paths.overlay_namespace, paths.names_socket):
        file.touch()
    daemon = DnsDaemon(paths)

    await daemon.sync()

    assert not daemon.is_supervised
    assert not paths.names_socket.exists()


@pytest.mark.usefixtures("names")
async def test_a_new_worker_removes_everything_without_having_converged(node: NamesNode) -> None:
    later = DnsController(node.paths)
    await later.remove_everything()
    await later.close()

    until(lambda: node.server() is None)
    assert not list(node.paths.run.glob("*names*"))
    assert "53" not in output_in(node.paths.overlay_namespace, "ss", "-Hlntu")
