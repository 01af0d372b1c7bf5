"""Failover between real gRPC servers: what is repeated, and what is not."""

import asyncio
import socket
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Collection
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.pki.cluster_ca import ClusterCA
from lib.pki.grpc_servers import Greeter, Relay, listen, nodes, relay, renew, serving
from msgspec.structs import replace

from pyswarm.cli.contexts.addresses import Address, parse_address
from pyswarm.cli.contexts.channel import FailoverChannel
from pyswarm.cli.contexts.connector import Connector, EarlyRead
from pyswarm.cli.contexts.credentials import Credentials
from pyswarm.cli.contexts.dialer import Connection, open_dialer
from pyswarm.cli.contexts.store import ContextConfig, create_context
from pyswarm.common.pki.trust import RootRetired
from pyswarm.common.rpc.client import CONNECT_SECONDS
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.errors import NoLeader, NotFound, OutcomeUnknown, Unreachable
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import logs_pb2, logs_pb2_grpc


class NodeConnector(Connector):
    """Connects with a node's certificate, which the greeters accept."""

    certificates: Path

    async def connect(self, *, try_last: Address | None = None, excluded: Collection[Address] = ()) -> Connection:
        addresses = sorted((a for a in self.context.addresses if a not in excluded), key=lambda a: a == try_last)
        return (await self._dialer.dial_first(addresses, self.probe))[0]

    async def probe(self, connection: Connection) -> None:
        await connection.open_channel(channel_credentials(self.certificates)).channel_ready()


@dataclass
class TwoManagers:
    channel: FailoverChannel
    connector: NodeConnector
    first: Greeter
    second: Greeter
    first_link: Relay

    async def break_first_during(self, call: "asyncio.Task[object]") -> object:
        await self.first.entered.wait()
        self.first_link.cut()
        return await call


@pytest.fixture
async def managers(
    ca: ClusterCA, credentials: Credentials, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[TwoManagers]:
    monkeypatch.setattr("pyswarm.cli.contexts.dialer.STAGGER_SECONDS", CONNECT_SECONDS)  # the first one is used first
    certificates = ca.issue(tmp_path / "certificates", "m", Role.MANAGER)
    first, second = Greeter("first"), Greeter("second")
    async with serving(certificates, first) as one, serving(certificates, second) as other, relay(one) as link:
        config = ContextConfig(credentials=replace(credentials, addresses=(link.address, other)))
        async with open_dialer(None, print) as dialer:
            connector = NodeConnector(create_context("prod", config), dialer)
            connector.certificates = certificates
            yield TwoManagers(FailoverChannel(connector), connector, first, second, link)


async def test_a_write_that_may_have_arrived_is_not_repeated(managers: TwoManagers) -> None:
    managers.first.hold = asyncio.Event()
    with pytest.raises(OutcomeUnknown):
        await managers.break_first_during(asyncio.create_task(renew(managers.channel)))
    assert (len(managers.first.callers), len(managers.second.callers)) == (1, 0)
    assert await renew(managers.channel) == "second:m"


async def test_a_read_is_repeated_on_another_manager(managers: TwoManagers) -> None:
    managers.first.hold = asyncio.Event()
    await managers.break_first_during(asyncio.create_task(nodes(managers.channel)))
    assert (len(managers.first.callers), len(managers.second.callers)) == (1, 1)


async def test_a_manager_without_a_leader_is_passed_over(managers: TwoManagers) -> None:
    managers.first.error = NoLeader("the cluster has no leader")
    assert await listen(managers.channel) == ["0:second:m", "1:second:m", "2:second:m"]
    managers.second.error = managers.first.error
    with pytest.raises(NoLeader):
        await renew(managers.channel)
    assert (len(managers.first.callers), len(managers.second.callers)) == (2, 4)


async def test_a_connection_that_has_outlived_its_root_is_replaced(managers: TwoManagers) -> None:
    managers.first.error = RootRetired("the root was retired")
    await nodes(managers.channel)
    assert len(managers.second.callers) == 1


async def test_a_refusal_is_final(managers: TwoManagers) -> None:
    managers.first.error = NotFound("no such service")
    with pytest.raises(NotFound):
        await nodes(managers.channel)
    assert managers.second.callers == []


async def test_calls_that_wait_for_one_connection_fail_together(managers: TwoManagers, monkeypatch: pytest.MonkeyPatch):
    """Otherwise the second call of a `gather` dials again while the command ends, and prints a traceback."""
    errors = [Unreachable("no manager answers"), Unreachable("it dialled again")]

    async def connect(**_: object) -> Connection:
        await asyncio.sleep(0)
        raise errors.pop(0)

    with monkeypatch.context() as patch:
        patch.setattr(managers.connector, "connect", connect)
        results = await asyncio.gather(nodes(managers.channel), nodes(managers.channel), return_exceptions=True)
    assert [str(result) for result in results] == ["no manager answers"] * 2
    assert await renew(managers.channel) == "first:m"


async def test_the_context_is_named_once_before_a_write(managers: TwoManagers, caplog: pytest.LogCaptureFixture):
    caplog.set_level("INFO", logger="pyswarm")
    await nodes(managers.channel)
    assert caplog.messages == []
    await renew(managers.channel)
    await renew(managers.channel)
    assert caplog.messages == ["Using context prod"]


async def test_a_silent_manager_does_not_cost_the_connect_timeout(
    managers: TwoManagers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyswarm.cli.contexts.dialer.STAGGER_SECONDS", 0.01)
    monkeypatch.setattr("pyswarm.cli.contexts.dialer.CONNECT_SECONDS", 3600)
    answering = managers.connector.context.addresses[1]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = [parse_address(f"127.0.0.1:{silent.getsockname()[1]}"), answering]
        async with open_dialer(None, print) as dialer:
            connection, _ = await dialer.dial_first(addresses, managers.connector.probe)
    assert connection.address == answering


async def test_an_early_read_that_timed_out_during_the_login_is_sent_again() -> None:
    sent: list[Connection] = []

    async def send(connection: Connection) -> str:
        sent.append(connection)
        if len(sent) == 1:
            raise Unreachable("it did not answer in time")
        return "response"

    read, connection = EarlyRead(send), Connection(Address("127.0.0.1", 1), print)
    async with open_dialer(None, print) as dialer:
        read.start(connection, dialer)
        await asyncio.sleep(0)
        assert await read.response(connection) == "response"
    assert sent == [connection, connection]


async def test_an_abandoned_stream_closes_cleanly_when_the_program_ends(managers: TwoManagers) -> None:
    """`asyncio.run` closes the remaining generators in any order, so also the innermost first."""
    await nodes(managers.channel)
    stream = logs_pb2_grpc.LogBrokerStub(managers.channel).ListenSubscriptions(logs_pb2.ListenSubscriptionsRequest())
    generators: list[AsyncGenerator[object, None]] = []
    hooks, task = sys.get_asyncgen_hooks(), asyncio.current_task()
    sys.set_asyncgen_hooks(firstiter=lambda each: generators.append(each) if asyncio.current_task() is task else None)
    try:
        await anext(stream)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    for generator in reversed(generators):
        await generator.aclose()
    assert await anext(stream, None) is None
