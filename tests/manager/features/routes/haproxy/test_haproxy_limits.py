"""Large headers pass through a real HAProxy, and a response that fails is an error for the client."""

import asyncio
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from lib.routes.haproxy import LoopbackProxy, self_signed
from lib.util.timeouts import eventually

from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.model.routes import Route

pytestmark = [pytest.mark.kernel, pytest.mark.long]

OK = b"HTTP/1.1 200 OK\r\nConnection: close\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
EMPTY_BODY = b"Content-Length: 0\r\n\r\n"

Exchange = Callable[..., tuple[str, CompletedProcess[str]]]
"""Takes the backend's response and curl's options. Returns the request that the backend got, and curl's result."""

with_each_protocol = pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])


@contextmanager
def running_proxy(directory: Path) -> Iterator[Exchange]:
    def exchange(response: bytes, *options: str) -> tuple[str, CompletedProcess[str]]:
        request = pool.submit(answer_once, listener, response)
        result = proxy.curl("a.test", *options)
        return request.result(), result

    proxy = LoopbackProxy(directory)
    proxy.write([Backend(Route("a.test", target_port=9000), "127.0.0.1")], {"a.test": self_signed("a.test")})
    with proxy.running(), proxy.listen(9000) as listener, ThreadPoolExecutor() as pool:
        asyncio.run(eventually(proxy.is_ready))
        yield exchange


@pytest.fixture(scope="module")
def exchange(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Exchange]:
    with running_proxy(tmp_path_factory.mktemp("haproxy")) as exchange:
        yield exchange


def answer_once(listener: socket.socket, response: bytes) -> str:
    with listener.accept()[0] as connection, connection.makefile("r") as reader:
        request = "".join(iter(lambda: reader.readline().removeprefix("\n"), ""))
        connection.sendall(response)
        return request


def header_lines(count: int, total_bytes: int) -> list[str]:
    return [f"x-{number}: ".ljust(total_bytes // count - 2, "v") for number in range(count)]


def response_with(lines: list[str]) -> bytes:
    return OK + "".join(f"{line}\r\n" for line in lines).encode() + EMPTY_BODY


@with_each_protocol
@pytest.mark.parametrize("count", [1, 16, 1000])
def test_64_kib_of_response_headers_pass(exchange: Exchange, protocol: str, count: int):
    lines = header_lines(count, 2**16 - 100)
    _, result = exchange(response_with(lines), protocol)
    assert set(lines) <= set(result.stdout.splitlines()), result.stdout[:100]


@with_each_protocol
@pytest.mark.parametrize("count", [1, 16, 1000])
def test_64_kib_of_request_headers_pass(exchange: Exchange, protocol: str, count: int):
    # curl's HTTP/2 library refuses to send more.
    lines = header_lines(count, 2**16 - 100 if protocol == "--http1.1" else 55_000)
    request, result = exchange(OK + EMPTY_BODY, protocol, *(f"-H{line}" for line in lines))
    assert result.returncode == 0
    assert set(lines) <= set(request.splitlines())


@with_each_protocol
@pytest.mark.parametrize(
    ("response", "is_complete"),
    [
        pytest.param(CHUNKED + b"5\r\nhello\r\n", False, id="between chunks"),
        pytest.param(CHUNKED + b"9\r\nhello", False, id="within a chunk"),
        pytest.param(OK + b"Content-Length: 9\r\n\r\nhello", False, id="before its length"),
        pytest.param(CHUNKED + b"5\r\nhello\r\n0\r\n\r\n", True, id="after the last chunk"),
        pytest.param(OK + b"\r\nhello", True, id="without a length"),
    ],
)
def test_the_client_learns_whether_a_response_ended_early(
    exchange: Exchange, protocol: str, response: bytes, is_complete: bool
):
    _, result = exchange(response, protocol)
    assert (result.returncode == 0 and result.stdout.endswith("hello")) == is_complete


def test_only_a_request_without_a_valid_response_is_logged(tmp_path: Path, capfd: pytest.CaptureFixture[str]):
    lines: list[str] = []

    def has_logged() -> bool:
        lines.extend(line for line in capfd.readouterr().err.splitlines() if "a.test" in line)
        return any("PH" in line for line in lines)

    with running_proxy(tmp_path) as exchange:
        exchange(b"HTTP/1.1 500 Failed\r\nConnection: close\r\n" + EMPTY_BODY)
        _, result = exchange(response_with(header_lines(1100, 20_000)))
        assert result.stdout.split()[1] == "502"
        asyncio.run(eventually(has_logged))
    (line,) = lines
    assert line == "request failed: status=502 termination_state=PH target=127.0.0.1:9000 host=a.test"
