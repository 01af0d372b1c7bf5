"""Mutual TLS for clients over TCP.

asyncio's TLS is not used because it does not support half-close: `docker run` closes its sending side as soon as it has
no input, before any output.
"""

import asyncio
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from pyswarm.common.daemon.engine_sockets import CLIENT_UNIT, SERVER_UNIT, EngineSettings
from pyswarm.common.log import get_logger
from pyswarm.common.node.node_record import read_node_record
from pyswarm.common.pki.roles import OU_OF_ROLE, USER_OU
from pyswarm.common.rpc.tls import ROOT_CA
from pyswarm.engine.http.errors import ClientDisconnected
from pyswarm.engine.http.wire import CHUNK_BYTES, UserCertificate, Wire
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

HANDSHAKE_SECONDS: Final = 10.0
HANDSHAKES_MAX: Final = 256
"""The limit on concurrent handshakes. The oldest is dropped, so that idle connections cannot lock clients out."""

REVOKED: Final = "docker-api/revoked"
"""The path of the revocation list, relative to the directory of config.toml."""

_PLAIN_HTTP: Final = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
_HANDSHAKE_RECORD: Final = 22

_LINE = re.compile(r"(only )?serial=([0-9a-fA-F]{1,64})")


class TlsWire(Wire):
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, context: ssl.SSLContext) -> None:
        super().__init__(reader, writer)
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_side=True)
        self._has_ended = False
        self.is_still_authorized: Callable[[], bool] = lambda: True
        """Checked on every read and write, because a connection may last for months."""

    async def handshake(self) -> Mapping[str, Any]:
        """Perform the handshake and return the client's verified certificate. Raises OSError."""
        first = await super()._receive()
        if first and first[0] != _HANDSHAKE_RECORD:
            self._writer.write(_PLAIN_HTTP)
            raise ConnectionError("the client does not use TLS")
        self._in.write(first)
        while True:
            try:
                self._tls.do_handshake()
                return self._tls.getpeercert() or {}
            except ssl.SSLWantReadError:
                pass
            finally:
                self._flush()
            await self._fill()

    def certificate_der(self) -> bytes:
        certificate = self._tls.getpeercert(binary_form=True)
        assert certificate is not None, "the handshake requires a certificate"
        return certificate

    def end_writing(self) -> None:
        # OpenSSL sends its close_notify, and then raises because the peer's has not arrived.
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._flush()
        super().end_writing()

    async def _receive(self) -> bytes:
        chunks: list[bytes] = []
        while not self._has_ended:
            try:
                chunks.append(self._tls.read(CHUNK_BYTES))
                self._has_ended = not chunks[-1]
            except ssl.SSLWantReadError:
                if chunks:
                    break
                # A TCP EOF is not passed to OpenSSL, which would then refuse to write.
                await self._fill()
        self._check_authorized()
        return b"".join(chunks)

    def _check_authorized(self) -> None:
        if not self.is_still_authorized():
            self.abort()
            raise ConnectionError("certificate revoked")

    async def _fill(self) -> None:
        if not (data := await super()._receive()):
            raise ConnectionError("the connection was closed")
        self._in.write(data)

    def _send(self, data: bytes) -> None:
        self._check_authorized()
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            raise ClientDisconnected from error
        self._flush()

    def _flush(self) -> None:
        if self._out.pending and not self._writer.is_closing():
            self._writer.write(self._out.read())


class TlsAcceptor:
    """Authenticates TCP clients. The files are checked for each client: they may be renewed, or the node may leave."""

    def __init__(self, paths: NodePaths, settings: EngineSettings) -> None:
        directory = paths.config_file.parent
        self._trusts_cluster = not settings.client_ca
        authority = paths.certificates / ROOT_CA if self._trusts_cluster else directory / settings.client_ca
        self._files = (directory / settings.certificate, directory / settings.key, authority)
        self._node_file = paths.node_file
        self._revoked = RevokedFile(directory / REVOKED)
        self._cached_context: tuple[object, ssl.SSLContext] | None = None
        self._cached_roots: tuple[object, bytes] | None = None
        self._handshakes: dict[asyncio.StreamWriter, None] = {}

    async def admit(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Wire | None:
        try:
            # Read before the context, so that a change in between is noticed later.
            roots = self._current_roots()
            wire = TlsWire(reader, writer, self._context())
        except OSError as error:
            log.error(
                "rejecting all TCP clients", reason=error, needs=" ".join(map(str, self._files)),
                remedy="Run `pyswarm docker-certificate --server ADDRESS /etc/pyswarm/docker-api` on a manager.",
            )  # fmt: skip
            return None
        if len(self._handshakes) >= HANDSHAKES_MAX:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.transport.abort()
        self._handshakes[writer] = None
        peer = writer.get_extra_info("peername")
        try:
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                certificate = await wire.handshake()
        except OSError as error:
            log.info("TLS client rejected", peer=peer, reason=str(error) or "handshake timed out")
            return None
        finally:
            self._handshakes.pop(writer, None)
        if self._trusts_cluster and self._is_foreign_cluster(_subject(certificate, "organizationName")):
            log.warning("TLS client rejected", peer=peer, reason="the certificate belongs to another cluster")
            return None
        units = _subject(certificate, "organizationalUnitName")
        der, serial = wire.certificate_der(), certificate["serialNumber"]
        if USER_OU in units:
            wire.user_certificate = UserCertificate(der, _host_and_port(peer), is_cluster_issued=self._trusts_cluster)
        elif not is_root_certificate(units, trusts_cluster=self._trusts_cluster):
            reason = f"the certificate's OU is neither {CLIENT_UNIT} nor {USER_OU}"
            log.warning("TLS client rejected", peer=peer, reason=reason)
            return None
        wire.is_still_authorized = lambda: self._is_authorized(serial, peer) and self._is_trusted(der, roots, peer)
        return wire if wire.is_still_authorized() else None

    def _is_foreign_cluster(self, organizations: list[str]) -> bool:
        """Whether the certificate names another cluster. Two clusters may have imported the same CA."""
        record = read_node_record(self._node_file)
        return record is not None and organizations != [record.cluster_id]

    def _is_trusted(self, der: bytes, roots_at_handshake: bytes, peer: object) -> bool:
        """Return False once a root rotation has retired the certificate's root."""
        if not self._trusts_cluster:
            return True
        try:
            roots = self._current_roots()
        except OSError:
            return True  # the node has left its cluster, perhaps at this client's request, or the file is being renewed
        if roots == roots_at_handshake:
            return True
        from pyswarm.common.pki.trust import is_trusted  # it loads `cryptography`, which is large

        if not (trusted := is_trusted(ssl.DER_cert_to_PEM_cert(der).encode(), roots)):
            log.warning("TLS client rejected", peer=peer, reason="the certificate was issued by a retired root CA")
        return trusted

    def _is_authorized(self, serial: str, peer: object) -> bool:
        try:
            is_revoked = self._revoked.current().includes(int(serial, 16))
        except (OSError, InvalidArgument) as error:
            log.error("rejecting all TCP clients", file=self._revoked.path, reason=str(error))
            return False
        if is_revoked:
            log.warning("TLS client rejected", peer=peer, reason="certificate revoked", serial=serial)
        return not is_revoked

    def _current_roots(self) -> bytes:
        authority = self._files[2]
        state = _change_stamp(authority)
        if self._cached_roots is None or self._cached_roots[0] != state:
            self._cached_roots = state, authority.read_bytes()
        return self._cached_roots[1]

    def _context(self) -> ssl.SSLContext:
        state = [_change_stamp(file) for file in self._files]
        if self._cached_context is None or self._cached_context[0] != state:
            certificate, key, authority = self._files
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.minimum_version = ssl.TLSVersion.TLSv1_2
            context.verify_mode = ssl.CERT_REQUIRED
            # Session resumption would skip the certificate check.
            context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
            context.num_tickets = 0
            context.load_cert_chain(certificate, key, password="")
            context.load_verify_locations(authority)
            if self._trusts_cluster:
                # The cluster's CA may be an intermediate, which is then the only trust anchor.
                context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            self._cached_context = state, context
        return self._cached_context[1]


def is_root_certificate(units: list[str], *, trusts_cluster: bool) -> bool:
    """Decide from a verified certificate's organizational units whether it grants root access.

    Node and user certificates never do, even if the administrator has configured the cluster's CA as the client CA.
    Otherwise every worker and every viewer would have root access to every node.
    """
    return units == [CLIENT_UNIT] if trusts_cluster else not {*OU_OF_ROLE.values(), SERVER_UNIT, USER_OU} & set(units)


def _subject(certificate: Mapping[str, Any], attribute: str) -> list[str]:
    return [value for part in certificate["subject"] for name, value in part if name == attribute]


def _host_and_port(peer: Any) -> str:
    host, port = peer[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _change_stamp(file: Path) -> tuple[int, int]:
    file_stat = file.stat()
    return file_stat.st_ino, file_stat.st_ctime_ns


class RevocationList(NamedTuple):
    serials: frozenset[int] = frozenset()
    only: frozenset[int] = frozenset()
    """An allowlist: if it is not empty, all other certificates are revoked."""

    def includes(self, serial: int) -> bool:
        return serial in self.serials or (bool(self.only) and serial not in self.only)


def parse_revoked(text: str) -> RevocationList:
    """Raises InvalidArgument on a bad line: skipping it could admit a client that was meant to be revoked."""
    serials, only = set[int](), set[int]()
    for number, line in enumerate(text.splitlines(), 1):
        if entry := " ".join(line.partition("#")[0].split()):
            if (match := _LINE.fullmatch(entry)) is None:
                raise InvalidArgument(
                    f"line {number}: invalid certificate serial number",
                    remedy="Use the output of `openssl x509 -noout -serial -in cert.pem`, optionally after `only`.",
                )
            (only if match[1] else serials).add(int(match[2], 16))
    return RevocationList(frozenset(serials), frozenset(only))


class RevokedFile:
    """The list of revoked client certificates: a file that the administrator writes, reloaded when it changes.

    A line is `serial=4F1C…`, as OpenSSL prints it, or `only serial=77D2…`. A comment begins with `#`.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._cached: tuple[tuple[int, int, int], RevocationList] | None = None

    def current(self) -> RevocationList:
        """Without the file nothing is revoked. Raises OSError, InvalidArgument."""
        try:
            file_stat = self.path.stat()
        except FileNotFoundError:
            return RevocationList()
        state = (file_stat.st_ino, file_stat.st_ctime_ns, file_stat.st_size)
        if self._cached is None or self._cached[0] != state:
            self._cached = state, parse_revoked(self.path.read_text(errors="replace"))
        return self._cached[1]
