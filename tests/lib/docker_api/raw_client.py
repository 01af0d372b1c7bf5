"""An engine on a unix socket and on a loopback port, and a client that sends raw bytes and can half-close."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from cryptography import x509
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.daemon.engine_sockets import EngineSettings
from pyswarm.common.pki.csr import make_csr
from pyswarm.engine.http.router import Router
from pyswarm.engine.http.tls import TlsAcceptor
from pyswarm.engine.node import Node
from pyswarm.engine.server import Server
from pyswarm.manager.core.ca.issue import sign_locally
from pyswarm.manager.core.ca.profile import docker_api_profile
from pyswarm.manager.core.ca.root import certificate_to_pem
from pyswarm.proto.paths import NodePaths


def docker_files(ca: ClusterCA, folder: Path, hosts: Sequence[str] = (), *, days_ago: int = 0) -> Path:
    """Write what `pyswarm docker-certificate` would, valid for a day."""
    key, csr = make_csr()
    profile = docker_api_profile(cluster_id=ca.cluster_id, hosts=hosts, expiry_seconds=DAY)
    issued = sign_locally(ca.root, csr, profile, now=ca.now - days_ago * DAY, serial=x509.random_serial_number())
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in (("ca", ca.root.certificate_pem), ("cert", certificate_to_pem(issued)), ("key", key)):
        (folder / f"{name}.pem").write_text(text)
    return folder


def node_of(ca: ClusterCA, root: Path) -> NodePaths:
    """Return a node of that cluster, with a server's certificate for loopback."""
    paths = NodePaths(root)
    ca.issue(paths.certificates, "w1")
    docker_files(ca, paths.config_file.parent / "docker-api", ["127.0.0.1"])
    return paths


def client_context(ca: ClusterCA, *files: Path, newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLContext:
    """`files`: the client certificate and its key, if any."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ca.root.certificate_pem)
    context.maximum_version = newest
    if files:
        context.load_cert_chain(*files)
    return context


@asynccontextmanager
async def over_tls(
    paths: NodePaths, *, router: Router | None = None, node: Node | None = None, client_ca: str = ""
) -> AsyncIterator[int]:
    """Yield the port."""
    node = node or Node(paths)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        authenticator = TlsAcceptor(paths, EngineSettings(client_ca=client_ca))
        serving = asyncio.create_task(Server(node, router).serve(listener, authenticator.admit))
        try:
            yield listener.getsockname()[1]
        finally:
            serving.cancel()
            await asyncio.wait([serving])
            await node.close()


class RawClient:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._heard = b""

    @classmethod
    async def to(cls, place: Path | int, context: ssl.SSLContext | None = None) -> "RawClient":
        """Connect to a unix socket, or to a port of loopback."""
        if isinstance(place, Path):
            return cls(*await asyncio.open_unix_connection(str(place)))
        client = cls(*await asyncio.open_connection("127.0.0.1", place))
        if context is not None:
            client._tls = context.wrap_bio(client._in, client._out, server_hostname="127.0.0.1")
            await client._tried(client._tls.do_handshake)
        return client

    def send(self, data: bytes) -> None:
        if self._tls is not None and data:
            with suppress(ssl.SSLError):  # the connection was refused, which shows in what the client receives
                self._tls.write(data)
            data = self._out.read()
        self._writer.write(data)

    def half_close(self) -> None:
        """Half-close as Go does: with TLS, by close_notify alone."""
        if self._tls is None:
            self._writer.write_eof()
        else:
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._writer.write(self._out.read())

    async def until(self, mark: bytes | None = None) -> bytes:
        """Return what comes up to and with the mark; without one, or if it does not come, up to the end."""
        while (mark is None or mark not in self._heard) and (data := await self._read()):
            self._heard += data
        before, found, self._heard = self._heard.partition(mark) if mark else (self._heard, b"", b"")
        return before + found

    def close(self) -> None:
        self._writer.transport.abort()

    async def _read(self) -> bytes:
        return await (self._receive() if self._tls is None else self._tried(lambda: self._tls.read(1 << 16))) or b""

    async def _receive(self) -> bytes:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            with suppress(ConnectionError):
                return await self._reader.read(1 << 18)
        return b""

    async def _tried(self, step):
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError:
                return None
            finally:
                self._writer.write(self._out.read())
            if not (data := await self._receive()):
                return None
            self._in.write(data)
