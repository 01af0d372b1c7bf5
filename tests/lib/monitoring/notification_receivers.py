"""Real servers that receive notifications: HTTP, and SMTP with STARTTLS and a login.

Each listens from its creation until the end of its `with` block, on `host` in the creating thread's network namespace.
"""

import datetime
import email
import email.policy
import ipaddress
import json
import socket
import ssl
import threading
import time
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, Self

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

SMTP_USER = "alerts"
SMTP_PASSWORD = "smtp-s3cret"


class Request(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    received_at: float

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class HttpReceiver:
    """Records `requests`, and answers them with `status` and `response`. `url` works as a webhook and a heartbeat."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0, *, tls: ssl.SSLContext | None = None) -> None:
        self.requests: list[Request] = []
        self.status, self.response = 200, b"ok"
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                receiver.requests.append(Request(self.command, self.path, dict(self.headers), body, time.time()))
                self.send_response(receiver.status)
                self.send_header("Location", "/moved")
                self.send_header("Content-Length", str(len(receiver.response)))
                self.end_headers()
                self.wfile.write(receiver.response)

            do_GET = do_PUT = do_POST

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self._server = ThreadingHTTPServer((host, port), Handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.address = f"{host}:{self._server.server_port}"
        self.url = f"{'https' if tls else 'http'}://{self.address}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


class SmtpReceiver:
    """Records `messages`, and rejects recipients named nobody. `url` is a destination that works.

    The certificate is self-signed: `url` has verify=no, and `verified_url` needs SSL_CERT_FILE set to `ca_file`.
    """

    def __init__(self, directory: Path, host: str = "127.0.0.1", port: int = 0) -> None:
        self.messages: list[EmailMessage] = []
        if not port:
            with socket.create_server((host, 0)) as probe:
                port = probe.getsockname()[1]
        tls, self.ca_file = self_signed_context(directory, host)
        self._controller = Controller(
            self,
            hostname=host,
            port=port,
            server_hostname="mail.test",
            tls_context=tls,
            require_starttls=True,
            auth_required=True,
            authenticator=_check_login,
        )
        self._controller.start()
        self.verified_url = f"mailtos://{SMTP_USER}:{SMTP_PASSWORD}@{host}:{port}?from=swarm@a.test&to=ops@a.test"
        self.url = f"{self.verified_url}&verify=no"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._controller.stop()

    async def handle_RCPT(self, server: Any, session: Any, envelope: Any, address: str, options: Any) -> str:
        if address.startswith("nobody@"):
            return f"550 no such user: {address}"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.messages.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


def self_signed_context(directory: Path, address: str) -> tuple[ssl.SSLContext, Path]:
    """Return a server's context for an IP address, and the file that a client must trust."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name, day = x509.Name.from_rfc4514_string("CN=receiver"), datetime.timedelta(days=1)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    ca_file, key_file = directory / "receiver.pem", directory / "receiver.key"
    ca_file.write_bytes(certificate.public_bytes(pem))
    key_file.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ca_file, key_file)
    return context, ca_file


def _check_login(server: Any, session: Any, envelope: Any, mechanism: str, login: Any) -> AuthResult:
    return AuthResult(success=tuple(login) == (SMTP_USER.encode(), SMTP_PASSWORD.encode()), handled=False)
