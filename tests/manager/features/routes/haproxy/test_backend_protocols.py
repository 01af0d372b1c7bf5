"""A real HAProxy forwards to a real gRPC server, and to nginx over TLS."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import partial

import grpc
import pytest
from lib.routes import grpc_backend
from lib.routes.grpc_client import Chat, grpc_channel
from lib.routes.haproxy import LoopbackProxy, certificate_of, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend, PooledTask, TaskPool
from pyswarm.proto.model.routes import Route, RouteOptions

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ROUTES = {
    "h2c.test": (grpc_backend.PORT, "https", "h2c"),
    "h2.test": (grpc_backend.TLS_PORT, "https", "h2"),
    "plain.test": (grpc_backend.PORT, "http", "h2c"),
    "nginx.test": (8443, "https", "https"),
    "other.nginx.test": (8443, "http", "https"),
    "h2.nginx.test": (8443, "https", "h2"),
    "wrong.test": (grpc_backend.PORT, "http", ""),
    "wrong.nginx.test": (8443, "http", ""),
}
BACKENDS = [
    Backend(Route(host, "", port, protocol, options=RouteOptions(backend=backend)), "127.0.0.1")
    for host, (port, protocol, backend) in ROUTES.items()
]
STICKY_ROUTE = Route("sticky.test", "", 8443, "http", options=RouteOptions(backend="h2", sticky=True))
BACKENDS.append(Backend(STICKY_ROUTE, "192.0.2.1", TaskPool("id", 8443, (PooledTask("a", "127.0.0.1", True),))))
PEM = self_signed(*ROUTES)
GRPC_HOSTS = ("h2c.test", "h2.test", "plain.test")

NGINX_CONFIG = """\
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    server {
        listen 8443 ssl http2;
        ssl_certificate task.pem;
        ssl_certificate_key task.pem;
        return 200 "$ssl_server_name $server_protocol $connection";
    }
}
"""


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackProxy]:
    directory, task_pem = tmp_path_factory.mktemp("haproxy"), self_signed("task.invalid")
    (directory / "task.pem").write_bytes(task_pem)
    (directory / "nginx.conf").write_text(NGINX_CONFIG)
    proxy = LoopbackProxy(directory)
    proxy.write(BACKENDS, dict.fromkeys(ROUTES, PEM))
    assert not proxy.check()
    with proxy.running(), ExitStack() as stack:
        for command in (
            ("nginx", "-p", str(directory), "-e", "stderr", "-c", "nginx.conf"),
            (sys.executable, "-P", grpc_backend.__file__, task_pem.decode()),
        ):
            server = stack.enter_context(subprocess.Popen(proxy.in_namespace(*command), stdout=subprocess.PIPE))
            stack.callback(server.kill)
        assert server.stdout.readline() == b"listening\n"
        asyncio.run(eventually(proxy.is_ready))
        yield proxy


def channel_to(proxy: LoopbackProxy, host: str) -> AbstractContextManager[grpc.Channel]:
    is_tls = ROUTES[host][1] == "https"
    return grpc_channel(host, partial(proxy.connect, 443 if is_tls else 80), ca_pem=certificate_of(PEM) * is_tls)


def backend_connection(channel: grpc.Channel) -> str:
    _, call = channel.unary_unary("/Echo/Unary").with_call(b"?")
    return dict(call.trailing_metadata())["peer"]


@pytest.mark.parametrize("host", GRPC_HOSTS)
def test_grpc_calls_keep_their_messages_status_and_trailers(proxy: LoopbackProxy, host: str):
    with channel_to(proxy, host) as channel:
        unary, large = channel.unary_unary("/Echo/Unary"), b"x" * 3_000_000
        assert unary(large).endswith(b":" + large)
        error = unary.future(b"").exception()
        assert (error.code(), error.details()) == (grpc.StatusCode.INVALID_ARGUMENT, "the request is empty")
        assert "peer" in dict(error.trailing_metadata())
        assert channel.stream_unary("/Echo/Join")(iter([b"a", b"b"])).endswith(b":a b")
        replies = channel.unary_stream("/Echo/Split")(b"a b")
        assert [next(replies)[-1:], next(replies)[-1:]] == [b"a", b"b"]
        assert replies.code() is grpc.StatusCode.OUT_OF_RANGE


@pytest.mark.parametrize("host", ["h2c.test", "h2.test"])
@pytest.mark.thorough
async def test_calls_share_several_connections_and_leave_those_that_streams_keep_open(proxy: LoopbackProxy, host: str):
    with channel_to(proxy, host) as channel:
        chats = [Chat(channel) for _ in range(20)]
        assert all(chat.answering_task() for chat in chats)
        await eventually(lambda: 4 <= len({backend_connection(channel) for _ in range(12)}) < 12)
        connections = {backend_connection(channel) for _ in range(20)}
        await eventually(lambda: connections.isdisjoint(backend_connection(channel) for _ in range(20)))
        assert {chat.finish() for chat in chats} == {grpc.StatusCode.OK}


async def test_streams_outlast_a_reload(proxy: LoopbackProxy):
    with ExitStack() as stack:
        channels = [stack.enter_context(channel_to(proxy, host)) for host in GRPC_HOSTS]
        chats = list(map(Chat, channels))
        assert all(chat.answering_task() for chat in chats)
        proxy.write([*BACKENDS, Backend(Route("new.test", "", 8000, "http"), "127.0.0.1")], dict.fromkeys(ROUTES, PEM))
        await eventually(lambda: all(map(backend_connection, channels)) and proxy.outcome("new.test") != 404)
        assert all(map(backend_connection, channels))
        assert all(chat.answering_task() for chat in chats)
        assert {chat.finish() for chat in chats} == {grpc.StatusCode.OK}


def test_a_tls_backend_gets_the_requests_host_as_the_server_name(proxy: LoopbackProxy):
    for host, port, version in (("nginx.test", 443, 1.1), ("other.nginx.test", 80, 1.1), ("h2.nginx.test", 443, 2.0)):
        assert proxy.get(host, port=port)[1].split()[:2] == [host, f"HTTP/{version}"]


def test_a_sticky_route_speaks_its_protocol_to_the_tasks(proxy: LoopbackProxy):
    assert proxy.get("sticky.test")[1].split()[:2] == ["sticky.test", "HTTP/2.0"]


async def test_a_tls_connection_is_reused_but_not_for_ever(proxy: LoopbackProxy):
    # One client connection, because each of HAProxy's threads has its own pool.
    with proxy.handshake("nginx.test") as stream:

        def backend_connection_number() -> int:
            stream.sendall(b"GET / HTTP/1.1\r\nHost: nginx.test\r\n\r\n")
            return int(stream.recv(4096).split()[-1])

        await eventually(lambda: backend_connection_number() == backend_connection_number())
        first = backend_connection_number()
        await eventually(lambda: backend_connection_number() != first)


def test_a_missing_backend_option_has_the_symptoms_that_the_guide_lists(proxy: LoopbackProxy):
    assert proxy.outcome("wrong.test") == 502
    response, body = proxy.get("wrong.nginx.test")
    assert (response.status, "plain HTTP request was sent to HTTPS port" in body) == (400, True)
