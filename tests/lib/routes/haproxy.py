"""Run the proxy's command and files with this machine's HAProxy, on the loopback device of a network namespace.

With PYSWARM_TEST_HAPROXY=trixie, the HAProxy is that of Debian 13, which is downloaded once with mmdebstrap.
"""

import http.client
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from lib.network.mesh_machines import socket_in
from lib.util.timeouts import TIMEOUT_SECONDS
from lib.vm.vm_image import Recipe, unpacked

from pyswarm.deploy.lab import images
from pyswarm.manager.features.routes.haproxy import config, statistics
from pyswarm.manager.features.routes.haproxy.container import container_spec
from pyswarm.manager.features.routes.haproxy.files import (
    FILES_DIRECTORY,
    PLACEHOLDER_FILE,
    RUN_DIRECTORY,
    certificate_files,
)
from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.manager.features.routes.htpasswd import PasswordFile
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.routes import ProxySpec
from pyswarm.proto.model.spec import SecretSpec
from pyswarm.worker.secrets.dynamic_directory import publish

THUMBPRINT = "thumb-print_0"

BACKEND_CONFIG = """\
global
    maxconn 400
    nbthread 1
defaults
    mode http
    timeout client 1m
frontend echo
    bind :8000
    http-request return content-type text/plain lf-string "%[req.hdrs]" hdr x-to %[dst] hdr x-from %[src_port]
"""
"""HAProxy as a fast backend that keeps connections alive and echoes the request's headers, percent-encoded."""


def haproxy_command() -> tuple[str, ...]:
    if not (suite := os.environ.get("PYSWARM_TEST_HAPROXY")):
        return (shutil.which("haproxy") or "/usr/sbin/haproxy",)
    root = unpacked(Recipe(suite, "amd64", packages=("haproxy",)))
    libraries = root / "usr/lib/x86_64-linux-gnu"
    # HAProxy executes its argv[0] again for each reload, and must then find the script on the PATH.
    loader = (f"{libraries}/ld-linux-x86-64.so.2", "--library-path", str(libraries), "--argv0", "haproxy")
    return (*loader, f"{root}/usr/sbin/haproxy")


def downloaded_proxy_image() -> images.Image:
    """Return the proxy's image with the HAProxy that PYSWARM_TEST_HAPROXY names."""
    *loader, program = haproxy_command()
    listing = subprocess.run((*loader, "--list", program), capture_output=True, text=True, check=True).stdout
    libraries = re.findall(r"^\t(lib\S+) => (\S+)", listing, re.MULTILINE)
    paths = {"bin/haproxy": program, "lib64/ld-linux-x86-64.so.2": loader[0]}
    return images.proxy_image(paths | {f"usr/lib/{name}": path for name, path in libraries})


def can_pass_on_tables(peers: bytes) -> bool:
    """Return whether the next reload will keep the stick tables, from the response to `show peers`."""
    flags = statistics.parse_resync_flags(peers) or 0
    return flags & 3 == 3  # both the local and the remote resynchronization have ended


def self_signed(*hosts: str, key: Any = None) -> bytes:
    """Return a new certificate followed by its key."""
    key, now, serial = key or ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), x509.random_serial_number()
    name = x509.Name.from_rfc4514_string(f"CN={serial}")
    builder = x509.CertificateBuilder(name, name, key.public_key(), serial, now - timedelta(1), now + timedelta(30))
    builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hosts)), critical=False)
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    return certificate + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def certificate_of(pem: bytes) -> str:
    return x509.load_pem_x509_certificate(pem).public_bytes(Encoding.PEM).decode()


class LoopbackProxy:
    """Port 8000 of every loopback address is a backend."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._pid = 0
        for name in ("etc", "run", "bin"):
            (directory / name).mkdir()
        (directory / "bin/haproxy").write_text(f'#!/bin/sh\nexec {shlex.join(haproxy_command())} "$@"\n')
        (directory / "bin/haproxy").chmod(0o755)

    def write(
        self,
        backends: Sequence[Backend],
        certificates: Mapping[str, bytes],
        spec: ProxySpec | None = None,
        password_files: Mapping[str, PasswordFile] | None = None,
    ) -> None:
        """Replace the files as an agent does."""
        ids = {host: pem.hex() for host, pem in certificates.items()}
        rendered = config.render(backends, ids, THUMBPRINT, spec or ProxySpec(), password_files)
        files = {name: self._relocate(content.decode()).encode() for name, content in rendered.items()}
        files |= {name: bytes.fromhex(id) for id, name in certificate_files(ids).items()}
        files[PLACEHOLDER_FILE] = self_signed("placeholder.invalid")
        publish(self._directory / "etc", files, lambda path: path.write_bytes(files[path.name]))

    def check(self) -> str:
        """Return HAProxy's errors and warnings about the files."""
        command = ["bin/haproxy", "-c", "-dW", "-f", "etc/haproxy.cfg"]
        result = subprocess.run(command, cwd=self._directory, capture_output=True, text=True, check=False)
        return f"status {result.returncode}: {result.stderr}" if result.returncode else ""

    @contextmanager
    def running(self) -> Iterator[subprocess.Popen[bytes]]:
        spec = container_spec("", configs={}, certificates={}, placeholder=Secret(id="", spec=SecretSpec()))
        (self._directory / "backend.cfg").write_text(BACKEND_CONFIG)
        setup = (
            'ip link set lo up && haproxy -D -f backend.cfg && read -r pid _ </proc/self/stat && echo $pid && exec "$@"'
        )
        unshare = ("setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--kill-child")
        path = f"PATH={self._directory}/bin:{os.environ['PATH']}"
        command = [*unshare, "env", path, "sh", "-c", setup, "sh", *map(self._relocate, spec.command)]
        with subprocess.Popen(command, cwd=self._directory, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout is not None
                self._pid = int(process.stdout.readline())
                yield process
            finally:
                process.kill()

    def stop(self) -> None:
        os.kill(self._pid, signal.SIGUSR1)

    def is_ready(self) -> bool:
        try:
            return self.get("", "/ready", port=config.READINESS_PORT)[0].status == 200
        except ConnectionError:
            return False

    def can_pass_on_tables(self) -> bool:
        with self.connect(statistics.COMMAND_PORT) as stream, stream.makefile("rb") as reader:
            stream.sendall(b"show peers\n")
            return can_pass_on_tables(reader.read())

    def get(
        self, host: str, path: str = "/", *, port: int = 80, headers: Mapping[str, str] | None = None
    ) -> tuple[http.client.HTTPResponse, str]:
        with closing(http.client.HTTPConnection("127.0.0.1")) as connection:
            connection.sock = self.handshake(host) if port == 443 else self.connect(port)
            connection.request("GET", path, headers={"Host": host, **(headers or {})})
            response = connection.getresponse()
            return response, unquote(response.read().decode())

    def outcome(self, host: str, path: str = "/", *, port: int = 80) -> str | int:
        """Return the address of the backend that answered, or else the proxy's status."""
        response, _ = self.get(host, path, port=port)
        return response.headers["x-to"] or response.status

    def handshake(self, host: str | None, protocol: str = "http/1.1") -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols([protocol])
        return context.wrap_socket(self.connect(443), server_hostname=host)

    def certificate(self, host: str | None) -> str:
        with self.handshake(host) as stream:
            return ssl.DER_cert_to_PEM_cert(stream.getpeercert(binary_form=True) or b"")

    def listen(self, port: int) -> socket.socket:
        """Return a listener on 127.0.0.1, for a backend of the test's own."""
        listener = socket_in(Path(f"/proc/{self._pid}/ns/net"), "127.0.0.1")
        listener.settimeout(TIMEOUT_SECONDS)
        listener.bind(("127.0.0.1", port))
        listener.listen()
        return listener

    def curl(self, host: str, *options: str, path: str = "/") -> subprocess.CompletedProcess[str]:
        """Request https://HOST/PATH. The output has the response's headers and body."""
        command = self.in_namespace("curl", "-sSik", "--noproxy", "*", "--resolve", f"{host}:443:127.0.0.1", *options)
        return subprocess.run(
            (*command, f"https://{host}{path}"), capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS
        )

    def in_namespace(self, *command: str) -> tuple[str, ...]:
        return ("nsenter", f"--net=/proc/{self._pid}/ns/net", *command)

    @contextmanager
    def beside(self, *command: str) -> Iterator[None]:
        """Run a server in the proxy's network namespace."""
        with subprocess.Popen(self.in_namespace("setpriv", "--pdeathsig=KILL", *command)) as process:
            try:
                yield
            finally:
                process.kill()

    def connect(self, port: int, *, source: str = "127.0.0.1") -> socket.socket:
        with socket_in(Path(f"/proc/{self._pid}/ns/net"), "127.0.0.1") as stream:
            stream.bind((source, 0))
            stream.settimeout(TIMEOUT_SECONDS)
            stream.connect(("127.0.0.1", port))
            return stream.dup()

    def _relocate(self, text: str) -> str:
        """Through /proc, because a socket's path must be absolute and short."""
        return text.replace(FILES_DIRECTORY, "/proc/self/cwd/etc").replace(RUN_DIRECTORY, "/proc/self/cwd/run")
