"""Every method is authorized, on real sockets with real TLS, and refusals are logged."""

import asyncio
import errno
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import grpc
import msgspec
import pytest
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.pki.grpc_servers import Greeter, connect, info, listen, publish, raw, renew, serving
from lib.specs.builders import FakeClock

from pyswarm.common.pki.trust import RootRetired
from pyswarm.common.rpc import server
from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.client import open_channel, open_unix_channel
from pyswarm.common.rpc.identity import CALLER_KEY, FORWARDED_KEY, USER_CERTIFICATE_KEY, Caller
from pyswarm.common.rpc.server import AuthInterceptor, ListenerKind, serve_unix
from pyswarm.common.rpc.tls import pinned_root_credentials
from pyswarm.common.rpc.user_access import check_may_call, check_same_rights
from pyswarm.proto.errors import (
    AlreadyExists,
    FailedPrecondition,
    Internal,
    JoinTokenInvalid,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import User, UserRole, UserSpec
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc, logs_pb2, logs_pb2_grpc


class World:
    """One manager that serves, and the certificates of those who come."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ca = ClusterCA()
        self.greeter = Greeter("m1")
        self.blacklist: set[str] = set()
        self.clock = FakeClock(self.ca.now)
        self.address = ""

    def certificates(self, node_id: str, role: Role, **how: Any) -> Path:
        return self.ca.issue(self.directory / node_id, node_id, role, **how)

    @property
    def last_caller(self) -> Caller:
        return self.greeter.callers[-1]


def _methods_without_access(server: Any) -> None:
    """Methods that exist on the server without an `access` option."""

    async def answer(request: bytes, context: Any) -> bytes:
        return b"this must not be seen"

    handlers = {"Open": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("pyswarm.v1.Forgotten", handlers),))


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    world = World(tmp_path)
    async with serving(
        world.certificates("m1", Role.MANAGER),
        world.greeter,
        also=[_methods_without_access],
        is_blacklisted=lambda node_id: node_id in world.blacklist,
        clock=world.clock,
    ) as world.address:
        yield world


def _refusals(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [r.getMessage() for r in caplog.records if r.levelname == "WARNING" and "call refused" in r.getMessage()]


async def test_the_caller_is_identified_by_its_certificate(world: World):
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        assert await renew(channel) == "m1:w1"
    caller = world.last_caller
    assert (caller.node_id, caller.role, caller.cluster_id, caller.is_local) == ("w1", Role.WORKER, "ours", False)
    assert caller.peer.startswith("ipv4:127.0.0.1:")


async def test_call_cost_does_not_depend_on_the_number_of_methods(world: World, monkeypatch: pytest.MonkeyPatch):
    timed_out_phase: list[int] = []
    wait = asyncio.wait

    async def counting(tasks: Collection[Any], **how: Any) -> Any:
        timed_out_phase.append(len(tasks))
        return await wait(tasks, **how)

    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        await info(channel)
        monkeypatch.setattr(asyncio, "wait", counting)
        await info(channel)
        await info(channel)
    assert timed_out_phase, "the server waits for its calls in another way than this test knows"
    assert set(timed_out_phase) == {1}


async def test_a_workers_certificate_cannot_call_manager_methods(world: World, caplog: pytest.LogCaptureFixture):
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        with pytest.raises(PermissionDenied, match="a worker may not make this request") as refused:
            await info(channel)
    assert refused.value.remedy == "Run the command on a manager."
    assert world.greeter.callers == []
    (line,) = _refusals(caplog)
    assert "method=/pyswarm.v1.Control/GetInfo" in line
    assert "peer=ipv4:127.0.0.1:" in line
    assert "open to manager" in line


async def test_a_managers_certificate_can_call_manager_methods(world: World):
    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        assert await info(channel) == "m1:m2"


async def test_a_certificate_that_names_another_cluster_is_refused(world: World, caplog: pytest.LogCaptureFixture):
    foreign = world.certificates("m9", Role.MANAGER, cluster_id="theirs")
    async with connect(world.address, foreign) as channel:
        with pytest.raises(PermissionDenied, match="cluster theirs, not ours"):
            await renew(channel)
    assert len(_refusals(caplog)) == 1


async def test_a_removed_node_is_refused_on_the_connection_it_already_has(
    world: World, caplog: pytest.LogCaptureFixture
):
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        assert await renew(channel) == "m1:w1"
        world.blacklist.add("w1")
        with pytest.raises(PermissionDenied, match="w1 was removed"):
            await renew(channel)
    assert len(_refusals(caplog)) == 1


async def test_a_connection_does_not_outlive_the_certificate_that_opened_it(world: World):
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        assert await renew(channel) == "m1:w1"
        world.clock.advance(DAY + 1)
        with pytest.raises(PermissionDenied, match="has expired"):
            await renew(channel)


@pytest.mark.long
@pytest.mark.parametrize("method", ["/pyswarm.v1.Forgotten/Open", "/pyswarm.v1.CA/NoSuchMethod", "/x/y"])
@pytest.mark.parametrize("kind", ["unary_unary", "unary_stream", "stream_unary", "stream_stream"])
async def test_unknown_methods_and_those_without_an_access_rule_are_denied_to_managers(
    world: World, caplog: pytest.LogCaptureFixture, method: str, kind: str
):
    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        with pytest.raises(PermissionDenied, match="open to nobody"):
            await raw(channel, kind, method, b"")
    assert len(_refusals(caplog)) == 1


async def test_each_kind_of_call_is_guarded_and_serves_whom_it_admits(world: World):
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        assert await listen(channel) == ["0:m1:w1", "1:m1:w1", "2:m1:w1"]
        await publish(channel, ["a", "b"])
        assert world.greeter.published == ["a", "b"]
        world.blacklist.add("w1")
        with pytest.raises(PermissionDenied):
            await listen(channel)
        with pytest.raises(PermissionDenied):
            await publish(channel, ["c"])
    assert world.greeter.published == ["a", "b"]


async def test_a_response_stream_ends_when_its_caller_is_removed(world: World, caplog: pytest.LogCaptureFixture):
    world.greeter.hold = asyncio.Event()
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        listening = asyncio.create_task(listen(channel))
        await world.greeter.entered.wait()
        world.blacklist.add("w1")
        world.greeter.hold.set()
        with pytest.raises(PermissionDenied, match="w1 was removed"):
            await listening
    assert len(world.greeter.callers) == 1
    assert "call ended" in caplog.text


async def test_a_stream_forwarded_by_a_removed_manager_ends_for_any_caller(world: World):
    world.greeter.hold = asyncio.Event()
    original = _forwarded(Caller("w7", Role.WORKER, "ours"))
    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        listening = asyncio.create_task(listen(channel, metadata=original))
        await world.greeter.entered.wait()
        world.blacklist.add("m2")
        world.greeter.hold.set()
        with pytest.raises(PermissionDenied, match="m2 was removed"):
            await listening


async def test_messages_of_a_removed_node_on_an_open_stream_are_rejected(world: World):
    async def log_messages() -> AsyncIterator[logs_pb2.PublishLogsMessage]:
        yield logs_pb2.PublishLogsMessage(subscription_id="a")
        await world.greeter.entered.wait()
        world.blacklist.add("w1")
        yield logs_pb2.PublishLogsMessage(subscription_id="b")

    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        with pytest.raises(PermissionDenied, match="w1 was removed"):
            await logs_pb2_grpc.LogBrokerStub(channel).PublishLogs(log_messages())
    assert world.greeter.published == ["a"]


# -- forwarded callers


def _forwarded(caller: Any) -> tuple[tuple[str, Any], ...]:
    encoded = caller if isinstance(caller, bytes) else msgspec.msgpack.encode(caller)
    return ((FORWARDED_KEY, "1"), (CALLER_KEY, encoded))


async def test_a_manager_may_forward_a_callers_identity(world: World):
    original = Caller("w7", Role.WORKER, "ours", peer="ipv4:10.0.0.7:1")
    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        assert await renew(channel, metadata=_forwarded(original)) == "m1:w7"
        assert world.last_caller == msgspec.structs.replace(original, via_node_id="m2")
        with pytest.raises(PermissionDenied, match="a worker may not make this request"):
            await info(channel, metadata=_forwarded(original))
        local = Caller(is_local=True, cluster_id="ours")
        await info(channel, metadata=_forwarded(local))
        assert world.last_caller.is_local


async def test_a_removed_managers_refusal_is_not_attributed_to_whom_it_claims_to_forward(tmp_path: Path):
    world, refused = World(tmp_path), []
    async with (
        serving(
            world.certificates("m1", Role.MANAGER),
            world.greeter,
            is_blacklisted=lambda node_id: node_id == "m2",
            on_refused=lambda caller, _method, _error, _request: refused.append(caller.node_id),
        ) as address,
        connect(address, world.certificates("m2", Role.MANAGER)) as channel,
    ):
        with pytest.raises(PermissionDenied, match="m2 was removed"):
            await info(channel, metadata=_forwarded(Caller(is_local=True)))
    assert refused == ["m2"]


async def test_a_worker_cannot_impersonate_another_caller(world: World):
    posed = Caller("m2", Role.MANAGER, "ours", is_local=True)
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        assert await renew(channel, metadata=_forwarded(posed)) == "m1:w1"
        with pytest.raises(PermissionDenied):
            await info(channel, metadata=_forwarded(posed))


@pytest.mark.parametrize(
    ("caller", "reason"),
    [
        pytest.param(Caller("w7", Role.WORKER, "theirs"), "cluster theirs", id="of another cluster"),
        pytest.param(Caller("w8", Role.WORKER, "ours"), "w8 was removed", id="of a removed node"),
        pytest.param(b"\xc1 nonsense", "failed to decode", id="that cannot be read"),
    ],
)
async def test_an_invalid_forwarded_caller_is_rejected(
    world: World, caplog: pytest.LogCaptureFixture, caller: Caller | bytes, reason: str
):
    world.blacklist.add("w8")
    async with connect(world.address, world.certificates("m2", Role.MANAGER)) as channel:
        with pytest.raises(PermissionDenied, match=reason):
            await renew(channel, metadata=_forwarded(caller))
    assert len(_refusals(caplog)) == 1


# -- the other listeners


async def test_the_bootstrap_listener_serves_only_anonymous_methods(tmp_path: Path, caplog: pytest.LogCaptureFixture):
    ca = ClusterCA()
    certificates = ca.issue(tmp_path / "m1", "m1", Role.MANAGER)
    async with serving(certificates, Greeter("m1"), listener=ListenerKind.BOOTSTRAP) as address:
        async with open_channel(address, pinned_root_credentials(ca.root.certificate_pem.encode())) as channel:
            bootstrap = ca_pb2_grpc.BootstrapStub(channel)
            assert (await bootstrap.GetRootCertificate(ca_pb2.GetRootCertificateRequest())).certificate_pem == "m1:"
            for call in (renew, info):
                with pytest.raises(PermissionDenied, match="a caller without a certificate"):
                    await call(channel)
        # A certificate changes nothing here: the listener does not request one.
        async with connect(address, certificates) as channel:
            with pytest.raises(PermissionDenied, match="a caller without a certificate"):
                await info(channel)
    assert len(_refusals(caplog)) == 3


async def test_the_unix_socket_is_the_administrators(tmp_path: Path):
    path = tmp_path / "run" / "manager.sock"
    greeter = Greeter("m1")
    server = await serve_unix(path, [greeter.add_to], cluster_id="ours")
    try:
        assert path.stat().st_mode & 0o777 == 0o600
        assert [p.name for p in path.parent.iterdir()] == ["manager.sock"]
        async with open_unix_channel(path) as channel:
            await info(channel)
            assert greeter.callers[-1] == Caller(is_local=True, cluster_id="ours", peer=greeter.callers[-1].peer)
            with pytest.raises(PermissionDenied, match="the local administrator may not make this request"):
                await renew(channel)
            with pytest.raises(PermissionDenied):
                await renew(channel, metadata=_forwarded(Caller("m1", Role.MANAGER, "ours")))
    finally:
        await server.stop(None)


async def test_an_invalid_socket_path_is_explained(tmp_path: Path):
    with pytest.raises(FailedPrecondition, match="cannot listen on") as refused:
        await serve_unix(tmp_path / ("x" * 120 + ".sock"), [])
    assert "shorter" in refused.value.remedy


# -- what servicers raise


@pytest.mark.parametrize(
    "error",
    [
        NotFound("no such node: w9", remedy="`pyswarm node ls` lists them."),
        AlreadyExists("name taken"),
        JoinTokenInvalid("the join token was rotated"),
        PermissionDenied("ünïcode, wörds", remedy="Rätsel."),
    ],
)
async def test_an_error_arrives_as_it_was_raised(world: World, error: SwarmError):
    world.greeter.error = error
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        with pytest.raises(type(error)) as arrived:
            await renew(channel)
        assert (arrived.value.message, arrived.value.remedy) == (error.message, error.remedy)
        with pytest.raises(type(error)):
            await listen(channel)


@pytest.mark.parametrize(("file", "named"), [("/var/lib/pyswarm/x", "/var/lib/pyswarm/x"), (None, "`pyswarm info`")])
async def test_a_full_disk_is_not_an_internal_error_in_any_call(world: World, file: str | None, named: str):
    world.greeter.error = OSError(errno.ENOSPC, "No space left on device", file)
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        with pytest.raises(ResourceExhausted, match=named) as failed:
            await renew(channel)
    assert "`pyswarm system prune --safe`" in failed.value.remedy


async def test_an_internal_error_is_logged_with_its_traceback_and_named(world: World, caplog: pytest.LogCaptureFixture):
    world.greeter.error = ZeroDivisionError("division by zero")
    async with connect(world.address, world.certificates("w1", Role.WORKER)) as channel:
        with pytest.raises(Internal, match="ZeroDivisionError") as failed:
            await renew(channel)
    assert "report it" in failed.value.remedy
    (record,) = [r for r in caplog.records if r.levelname == "ERROR"]
    assert record.exc_info is not None
    assert "ZeroDivisionError" in caplog.text
    assert "RenewNodeCertificate" in record.getMessage()


@pytest.mark.parametrize(
    ("listener", "metadata", "message"),
    [
        (ListenerKind.MUTUAL, (), "presented no certificate"),
        (ListenerKind.LOCAL, ((USER_CERTIFICATE_KEY, b""),), "not a manager"),
    ],
)
def test_a_caller_that_cannot_be_identified_is_refused(listener: ListenerKind, metadata: Any, message: str):
    context = Mock(auth_context=dict, invocation_metadata=lambda: metadata)
    with pytest.raises(PermissionDenied, match=message):
        AuthInterceptor(listener)._peer_identity(context, "peer")


def test_a_forwarded_call_without_a_caller_is_the_managers_own():
    manager, context = Caller("m2", Role.MANAGER), Mock(invocation_metadata=lambda: ((FORWARDED_KEY, "1"),))
    assert AuthInterceptor(ListenerKind.MUTUAL)._original_caller(manager, context) is manager


def test_a_server_without_a_cluster_id_checks_only_the_expiry():
    interceptor = AuthInterceptor(ListenerKind.MUTUAL, clock=FakeClock(100.0))
    interceptor._check_membership(Caller(cluster_id="any", user_id="u1", expires_at=101.0))
    with pytest.raises(PermissionDenied, match="the user's certificate has expired"):
        interceptor._check_membership(Caller(cluster_id="any", user_id="u1", expires_at=99.0))


def test_a_user_is_never_admitted_as_a_node_or_as_root():
    rule = rule_of("/pyswarm.v1.Control/GetInfo")
    assert rule.admits(Caller(role=Role.MANAGER))
    assert not rule.admits(Caller(role=Role.MANAGER, user_id="u1"))


@pytest.mark.parametrize(
    ("method", "stacks", "suggests_role"),
    [("CreateService", ("shop",), True), ("UpdateCluster", (), True), ("UpdateCluster", ("shop",), False)],
)
def test_a_refusal_suggests_only_a_role_that_the_user_can_have(
    method: str, stacks: tuple[str, ...], suggests_role: bool
):
    path = f"/pyswarm.v1.Control/{method}"
    with pytest.raises(PermissionDenied) as refused:
        check_may_call(User("u1", spec=UserSpec("victor", UserRole.VIEWER, stacks)), rule_of(path))
    assert ("--role" in refused.value.remedy) == suggests_role


@pytest.mark.parametrize("user_id", ["", "u1"])
async def test_only_a_users_call_is_looked_up_and_checked_again(monkeypatch: pytest.MonkeyPatch, user_id: str):
    monkeypatch.setattr(server, "admit_user", AsyncMock(return_value=(find_user := Mock())))
    interceptor, context = AuthInterceptor(ListenerKind.MUTUAL, users=Mock()), Mock(invocation_metadata=tuple)
    interceptor._peer_identity = lambda *_: (Caller(role=Role.MANAGER, user_id=user_id), b"")
    check, is_user = await interceptor._authorize("/pyswarm.v1.Control/GetInfo", context)
    check()
    assert is_user == find_user.called == bool(user_id)
    with pytest.raises(server._CallRefused):
        await interceptor._authorize("/pyswarm.v1.Forgotten/Open", context)


def test_a_retired_root_is_the_fault_of_whoever_has_its_certificate():
    interceptor = AuthInterceptor(
        ListenerKind.MUTUAL, cluster_id="ours", check_root=Mock(side_effect=RootRetired("retired"))
    )
    manager, root = Caller("m2", Role.MANAGER, "ours"), Caller(is_local=True)
    interceptor._check_certificates(root, root, b"")
    with pytest.raises(RootRetired):
        interceptor._check_certificates(manager, manager, b"certificate")
    with pytest.raises(Unavailable, match="forwarding manager"):
        interceptor._check_certificates(root, manager, b"certificate")


def test_a_caller_that_is_named_without_forwarding_is_ignored():
    manager, metadata = Caller("m2", Role.MANAGER), ((CALLER_KEY, msgspec.msgpack.encode(Caller("w1"))),)
    context = Mock(invocation_metadata=lambda: metadata)
    assert AuthInterceptor(ListenerKind.MUTUAL)._original_caller(manager, context) is manager


def test_a_scoped_user_cannot_call_a_method_for_the_whole_cluster():
    rule = Mock(user=UserRole.VIEWER, scoped=False)
    with pytest.raises(PermissionDenied, match="concerns the whole cluster"):
        check_may_call(User("u1", spec=UserSpec("alice", UserRole.OPERATOR, ("shop",))), rule)


def test_a_call_ends_when_its_users_role_changes_but_not_when_the_user_is_extended():
    admitted = User("u1", spec=UserSpec("olga", UserRole.OPERATOR))
    check_same_rights(User("u1", spec=UserSpec("olga", UserRole.OPERATOR, expires_at=5.0)), admitted=admitted)
    with pytest.raises(PermissionDenied, match="was changed"):
        check_same_rights(User("u1", spec=UserSpec("olga", UserRole.VIEWER)), admitted=admitted)
