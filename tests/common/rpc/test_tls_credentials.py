"""Credentials: TLS 1.3 only, managers by name, renewals taken up without a restart and never mixed."""

import asyncio
import os
import shutil
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from lib.pki.certificates import insecure_client_context
from lib.pki.cluster_ca import ClusterCA
from lib.pki.grpc_servers import Greeter, connect, renew, serving

from pyswarm.common.pki.certificate_files import recover, replace_certificates
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.manager.raft.tls import raft_ssl_contexts
from pyswarm.proto.errors import FailedPrecondition, Unreachable
from pyswarm.proto.model.states import Role


@pytest.fixture
def ca() -> ClusterCA:
    return ClusterCA()


@contextmanager
def tls_server(certificates: Path, *, at_most: ssl.TLSVersion) -> Iterator[tuple[str, list[str | None]]]:
    """A server that is not ours, with a certificate that is; yields its address and the versions it came to speak."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = at_most
    context.set_alpn_protocols(["h2"])
    context.load_cert_chain(str(certificates / "node.crt"), str(certificates / "node.key"))
    spoken: list[str | None] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            while True:
                try:
                    plain, _ = listener.accept()
                except OSError:
                    return
                try:
                    with context.wrap_socket(plain, server_side=True) as stream:
                        spoken.append(stream.version())
                except (ssl.SSLError, OSError):
                    spoken.append(None)

        thread = threading.Thread(target=serve)
        thread.start()
        yield "127.0.0.1:{}".format(*listener.getsockname()[1:]), spoken
        listener.shutdown(socket.SHUT_RDWR)
    thread.join()


async def test_a_daemon_does_not_call_a_server_of_tls_1_2(ca: ClusterCA, tmp_path: Path):
    server = ca.issue(tmp_path / "m1", "m1", Role.MANAGER)
    client = ca.issue(tmp_path / "w1", "w1")
    with tls_server(server, at_most=ssl.TLSVersion.TLSv1_2) as (address, spoken):
        async with connect(address, client) as channel:
            with pytest.raises(Unreachable, match="TLS"):
                await renew(channel, timeout=5)
    assert set(spoken) == {None}


async def test_a_workers_certificate_cannot_serve(ca: ClusterCA, tmp_path: Path):
    """The server name is the role, so that a worker cannot impersonate a manager."""
    impostor = ca.issue(tmp_path / "w1", "w1", Role.WORKER)
    async with serving(impostor, Greeter()) as address, connect(address, impostor) as channel:
        with pytest.raises(Unreachable, match="not a manager's"):
            await renew(channel)


async def test_the_next_connection_uses_a_renewed_certificate(ca: ClusterCA, tmp_path: Path):
    served = ca.issue(tmp_path / "certificates", "m1", Role.MANAGER)

    def presented(address: str) -> int:
        host, _, port = address.rpartition(":")
        context = insecure_client_context()
        context.set_alpn_protocols(["h2"])
        with socket.create_connection((host, int(port)), 10) as plain, context.wrap_socket(plain) as stream:
            der = stream.getpeercert(binary_form=True)
        assert der is not None
        return x509.load_der_x509_certificate(der).serial_number

    async with serving(served, Greeter()) as address:
        before = await asyncio.to_thread(presented, address)
        replace_certificates(served, ca.issue(tmp_path / "certificates.new", "m1", Role.MANAGER))
        assert await asyncio.to_thread(presented, address) != before
        # A renewal that cannot be read leaves the old one in use.
        (served / "node.key").unlink()
        assert await asyncio.to_thread(presented, address) != before


def _pair_fits(certificates: tuple[bytes, bytes, bytes]) -> bool:
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    _, certificate, key = certificates
    return (
        x509.load_pem_x509_certificate(certificate).public_key()
        == load_pem_private_key(key, password=None).public_key()
    )


@pytest.mark.long
def test_a_reader_during_renewals_gets_a_matching_key_and_certificate(ca: ClusterCA, tmp_path: Path):
    directory = ca.issue(tmp_path / "certificates", "m1", Role.MANAGER)
    done = threading.Event()

    def renew_for_ever() -> None:
        while not done.is_set():
            replace_certificates(directory, ca.issue(tmp_path / "certificates.new", "m1", Role.MANAGER))

    renewer = threading.Thread(target=renew_for_ever)
    renewer.start()
    try:
        seen = [read_certificates(directory) for _ in range(300)]
        # On a busy machine the renewer may not have had its turn yet.
        while len(set(seen)) == 1 and renewer.is_alive():
            seen.append(read_certificates(directory))
        for _ in range(30):
            raft_ssl_contexts(directory)
    finally:
        done.set()
        renewer.join()
    assert all(map(_pair_fits, seen))
    assert len(set(seen)) > 1


@pytest.mark.parametrize("name", ["node.crt", "node.key"])
def test_a_renewal_between_two_files_does_not_mix_them(
    ca: ClusterCA, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
):
    directory, fresh = ca.issue(tmp_path / "certificates", "w1"), ca.issue(tmp_path / "certificates.new", "w1")
    (fresh / "root-ca.crt").write_bytes(b"another bundle")
    renewed, open_path = read_certificates(fresh), Path.open

    def renew_and_open(path: Path, *arguments: Any, **options: Any) -> Any:
        if path.name == name and fresh.exists():
            replace_certificates(directory, fresh)
        return open_path(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", renew_and_open)
    assert read_certificates(directory) == renewed


def test_a_file_that_is_denied_is_read_again_and_never_called_missing(
    ca: ClusterCA, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    directory = ca.issue(tmp_path / "certificates", "w1")
    expected, open_path, denials = read_certificates(directory), Path.open, [PermissionError()]

    def deny(path: Path, *arguments: Any, **options: Any) -> Any:
        if denials:
            raise denials.pop()
        return open_path(path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", deny)
        assert read_certificates(directory) == expected
        denials += [PermissionError()] * 100
        with pytest.raises(PermissionError):
            read_certificates(directory)


def test_between_the_two_renames_the_former_certificate_is_read(ca: ClusterCA, tmp_path: Path):
    directory = ca.issue(tmp_path / "certificates", "m1", Role.MANAGER)
    before = read_certificates(directory)
    directory.rename(tmp_path / "certificates.old")
    assert read_certificates(directory) == before
    recover(directory)
    assert directory.is_dir()
    assert read_certificates(directory) == before
    recover(directory)


def test_missing_certificates_raise_an_error_with_a_remedy(tmp_path: Path):
    with pytest.raises(FailedPrecondition, match="no certificate") as refused:
        read_certificates(tmp_path / "certificates")
    assert "pyswarm join" in refused.value.remedy


def test_certificates_and_key_are_for_their_owner_only(ca: ClusterCA, tmp_path: Path):
    directory = ca.issue(tmp_path / "certificates", "m1", Role.MANAGER)
    assert directory.stat().st_mode & 0o777 == 0o700
    assert {p.name: p.stat().st_mode & 0o777 for p in directory.iterdir()} == {
        "root-ca.crt": 0o600,
        "node.crt": 0o600,
        "node.key": 0o600,
    }
    shutil.rmtree(directory)


@pytest.mark.long
def test_no_listener_is_made_when_grpc_was_imported_too_early():
    script = "from pyswarm.common.rpc.tls import server_credentials; server_credentials(None)"
    environment = {name: value for name, value in os.environ.items() if name != "GRPC_SSL_CIPHER_SUITES"}
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, env=environment, check=False)
    assert "the listener would accept TLS 1.2" in done.stderr


LISTEN = """
import os, pathlib, sys
import pyswarm.{daemon}.main
from pyswarm.common.interpreter import unset_daemon_variables
unset_daemon_variables()
assert "GRPC_SSL_CIPHER_SUITES" not in os.environ, "the daemon's children would inherit it"
import concurrent.futures, grpc
from pyswarm.common.rpc.tls import bootstrap_credentials
server = grpc.server(concurrent.futures.ThreadPoolExecutor())
port = server.add_secure_port("127.0.0.1:0", bootstrap_credentials(pathlib.Path(sys.argv[1])))
server.start()
print(port, flush=True)
sys.stdin.read()
"""


@pytest.mark.long
@pytest.mark.parametrize("daemon", ["manager", "worker"])
def test_a_daemons_listener_refuses_tls_1_2_whatever_its_environment(daemon: str, ca: ClusterCA, tmp_path: Path):
    command = [sys.executable, "-P", "-c", LISTEN.format(daemon=daemon), ca.issue(tmp_path / "m1", "m1", Role.MANAGER)]
    environment = os.environ | {"GRPC_SSL_CIPHER_SUITES": "ECDHE-ECDSA-AES128-GCM-SHA256"}

    def version_spoken(port: int, *, at_most: ssl.TLSVersion) -> str | None:
        context = insecure_client_context()
        context.maximum_version = at_most
        context.set_alpn_protocols(["h2"])
        with socket.create_connection(("127.0.0.1", port)) as plain, context.wrap_socket(plain) as stream:
            return stream.version()

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as listener:
        port = int(listener.stdout.readline())
        assert version_spoken(port, at_most=ssl.TLSVersion.TLSv1_3) == "TLSv1.3"
        with pytest.raises(ssl.SSLError):
            version_spoken(port, at_most=ssl.TLSVersion.TLSv1_2)


def test_streams_between_managers_need_both_certificates_and_tls_1_3(ca: ClusterCA, tmp_path: Path):
    server, client = raft_ssl_contexts(ca.issue(tmp_path / "m1", "m1", Role.MANAGER))
    for context in (server, client):
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
        assert context.verify_mode is ssl.CERT_REQUIRED
    assert len(client.get_ca_certs()) == 1
