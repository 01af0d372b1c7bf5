"""A failed TLS handshake is logged with its peer and cause."""

import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.pki.certificates import CertificateMaker, insecure_client_context

from pyswarm.common.rpc.core_lines import PENDING_REASONS_MAX, CoreLogParser, HandshakeFailure
from pyswarm.common.rpc.core_log import LINES_PER_SECOND_MAX, HandshakeFailureLog
from pyswarm.common.rpc.tls_reasons import Reason

pytestmark = pytest.mark.long

DAEMON = """
from pyswarm.common.rpc import core_log
core_log.install()
import asyncio, os, sys
from pathlib import Path
from pyswarm.common import log
from pyswarm.common.rpc.server import ListenerKind, AuthInterceptor, add_secure_port, build_server
from pyswarm.common.rpc.tls import server_credentials
log.configure(component="test")
async def main():
    server = build_server(AuthInterceptor(ListenerKind.MUTUAL, cluster_id="ours"), [])
    port = add_secure_port(server, "127.0.0.1:0", server_credentials(Path(sys.argv[1])))
    await server.start()
    print(port, flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    os.write(2, b"written by a library\\n")
    await server.stop(None)
asyncio.run(main())
"""


class Daemon:
    def __init__(self, certificates: Path) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", DAEMON, str(certificates)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert self._process.stdout is not None
        self.port = int(self._process.stdout.readline())

    def log_until(self, mark: str) -> list[str]:
        """Return the next lines of standard error up to the one with `mark`."""
        assert self._process.stderr is not None
        lines: list[str] = []
        while not lines or mark not in lines[-1]:
            line = self._process.stderr.readline()
            assert line, f"the daemon ended without {mark!r}: {lines}"
            lines.append(line.strip())
        return lines

    def stop(self) -> str:
        """Stop the daemon and return the rest of standard error."""
        return self._process.communicate("\n", timeout=20)[1]

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return CertificateMaker("ours").issue(tmp_path_factory.mktemp("ours"), "manager-1")


@pytest.fixture
def daemon(ours: Path) -> Iterator[Daemon]:
    running = Daemon(ours)
    yield running
    running.close()


def _attempt(port: int, context: ssl.SSLContext | None, data: bytes) -> tuple[str, bytes]:
    """Connect and send data; return the local address and the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=20) as plain:
        plain.settimeout(20)
        own = "{}:{}".format(*plain.getsockname())
        try:
            stream = context.wrap_socket(plain) if context is not None else plain
            stream.sendall(data)
            return own, stream.recv(100)
        except (ssl.SSLError, ConnectionError):
            return own, b""


def _tls(certificates: Path | None = None, *, at_most: ssl.TLSVersion | None = None) -> ssl.SSLContext:
    context = insecure_client_context()
    context.set_alpn_protocols(["h2"])
    if certificates is not None:
        context.load_cert_chain(str(certificates / "node.crt"), str(certificates / "node.key"))
    if at_most is not None:
        context.maximum_version = at_most
    return context


def test_every_refused_handshake_is_logged_with_the_peer_and_the_cause(daemon: Daemon, ours: Path, tmp_path: Path):
    foreign = CertificateMaker("theirs").issue(tmp_path / "foreign", "node-1")
    attempts = {
        "it speaks HTTP without TLS": (None, b"GET / HTTP/1.1\r\n\r\n"),
        "it does not speak TLS": (None, b"\x00" * 64),
        "it presented no certificate": (_tls(), b"PRI"),
        "its certificate is not from this cluster": (_tls(foreign), b"PRI"),
        "it does not offer TLS 1.3": (_tls(ours, at_most=ssl.TLSVersion.TLSv1_2), b"PRI"),
    }
    for reason, (context, data) in attempts.items():
        own, answer = _attempt(daemon.port, context, data)
        assert answer == b""
        log = daemon.log_until(f"peer={own} ")
        assert len(log) == 1
        assert "WARNING" in log[0]
        assert "handshake refused" in log[0]
        assert reason in log[0]


def test_the_stacks_of_a_daemon_that_holds_the_gil_reach_its_log():
    script = """
import asyncio, ctypes, os, signal
from pyswarm.common.daemon.loop_heartbeat import DUMP_STACKS_SIGNAL, start_heartbeat
from pyswarm.common.rpc import core_log
async def hang():
    start_heartbeat()
    send = ctypes.PyDLL(None).kill  # does not release the GIL
    send(os.getpid(), DUMP_STACKS_SIGNAL)
    send(os.getpid(), signal.SIGKILL)
core_log.install()
asyncio.run(hang())
"""
    assert (
        "in hang" in subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False).stderr
    )


def test_a_probe_that_hangs_up_is_no_refusal(daemon: Daemon):
    with socket.create_connection(("127.0.0.1", daemon.port)) as probe:
        own = "{}:{}".format(*probe.getsockname())
    line = daemon.log_until(f"peer={own} ")[-1]
    assert "INFO" in line
    assert "handshake abandoned" in line


def test_a_cluster_member_connects_over_tls_1_3_and_nothing_is_logged(daemon: Daemon, ours: Path):
    with (
        socket.create_connection(("127.0.0.1", daemon.port), timeout=20) as plain,
        _tls(ours).wrap_socket(plain) as stream,
    ):
        assert stream.version() == "TLSv1.3"
        # HTTP/2 begins with the server's settings: the handshake is over, and we are in.
        assert stream.recv(9)[3] == 4
    own, _ = _attempt(daemon.port, None, b"not TLS")
    assert len(daemon.log_until(f"peer={own} ")) == 1, "nothing is logged before the refusal that followed"


def test_what_others_write_to_standard_error_is_not_lost(daemon: Daemon):
    assert "written by a library\n" in daemon.stop()


def _failure(peer: str) -> HandshakeFailure:
    return HandshakeFailure(peer=peer, is_server=True, reason=Reason("it presented no certificate"), detail="NONE")


def test_a_flood_of_refusals_cannot_fill_the_disk(caplog: pytest.LogCaptureFixture):
    refusals = HandshakeFailureLog()
    for number in range(500):
        refusals.add(_failure(f"10.0.0.1:{number}"), now=7.1)
    assert len(caplog.messages) == LINES_PER_SECOND_MAX
    refusals.add(_failure("10.0.0.2:1"), now=8.0)
    assert caplog.messages[-2:] == [
        f"more handshakes were refused count={500 - LINES_PER_SECOND_MAX}",
        "handshake refused peer=10.0.0.2:1 reason='it presented no certificate' detail=NONE",
    ]


def test_records_of_an_unknown_form_pass_unchanged():
    lines = CoreLogParser()
    tls = "I0101 00:00:00.000000    7 ssl_transport_security.cc:1] Handshake failed with error SSL_ERROR_SSL: X\n"
    other = "E0101 00:00:00.000000    7 new_handshaker.cc:1] it failed, says a newer core\nin two lines\n"
    found = [*lines.feed(tls + other[:60]), *lines.feed(other[60:]), *lines.finish()]
    assert found == [other, tls]


def test_reasons_that_never_find_their_peer_are_passed_on_in_order():
    lines = CoreLogParser()
    records = [
        f"I0101 00:00:00.000000    7 ssl_transport_security.cc:1] Handshake failed with error {number}\n"
        for number in range(PENDING_REASONS_MAX + 3)
    ]
    assert [*lines.feed("".join(records)), *lines.finish()] == records
