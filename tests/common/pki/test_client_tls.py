"""Every client of an outside server trusts the same certificates, whatever the interpreter's defaults are."""

import asyncio
import hashlib
import socket
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from pyswarm.agent_runtime.container.logs.splunk import SplunkSink
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport, system_tls_context
from pyswarm.common.specs.log_settings import SplunkSettings
from pyswarm.deploy.cloud_init import install
from pyswarm.deploy.machines.artefacts import artefact_of, stored_copy
from pyswarm.deploy.machines.interface import DeployError
from pyswarm.manager.core.ca import cfssl_client
from pyswarm.manager.core.ca.cfssl_protocol import ExternalCAFailure
from pyswarm.manager.core.ca.root import key_to_pem, new_key
from pyswarm.manager.features.routes.certificates.acme_client import call_ca
from pyswarm.manager.features.routes.certificates.jobs import AcmeAccount, AcmeFailed, CheckRenewal
from pyswarm.proto.model.objects import ExternalCA


class Server(NamedTuple):
    port: int
    ca_file: Path

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}/pyswarm_1_amd64.deb"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Made as in most tutorials, so no CA has a key usage extension."""
    folder = tmp_path_factory.mktemp("certificates")
    names = "IP:127.0.0.1,DNS:registry.test"
    for name, issuer in (("root", ""), ("intermediate", "root"), ("server", "intermediate"), ("stranger", "")):
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        command += f" -keyout {name}.key -out {name}.crt"
        command += f" -CA {issuer}.crt -CAkey {issuer}.key -addext subjectAltName={names}" if issuer else ""
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    (folder / "chain.crt").write_text((folder / "server.crt").read_text() + (folder / "intermediate.crt").read_text())
    return folder


async def registry_with_certs_d(server: Server, folder: Path) -> None:
    (folder / "registry.test").mkdir()
    (folder / "registry.test/ca.crt").write_bytes(server.ca_file.read_bytes())
    await _get(HttpTransport(RegistrySettings(certificates=[folder], environment={})), server)


async def registry_with_system_cas(server: Server, _: Path) -> None:
    try:
        await _get(HttpTransport(RegistrySettings(environment={})), server)
    finally:
        system_tls_context.cache_clear()


async def _get(transport: HttpTransport, server: Server) -> None:
    """A registry at a loopback address is not verified, so it gets a name."""
    url = f"https://registry.test:{server.port}/"
    with patch("socket.getaddrinfo", return_value=[(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]):
        async with transport.session() as session, transport.request(session, "GET", url, headers={}):
            pass


async def splunk(server: Server, _: Path) -> None:
    settings = SplunkSettings(uses_tls=True, host="127.0.0.1", port=server.port, token="t", ca_path=str(server.ca_file))
    sink = SplunkSink(settings, "tag", {})
    try:
        await sink.open()
    finally:
        sink.close()


async def external_ca(server: Server, _: Path) -> None:
    ca = ExternalCA(url=server.url, ca_certificate_pem=server.ca_file.read_text())
    await cfssl_client.post(ca, b"", root_pem="", own=None, timeout_seconds=30)


async def acme(server: Server, _: Path) -> None:
    account = AcmeAccount(server.url, "", server.ca_file.read_text(), key_to_pem(new_key()), "")
    outcome = await asyncio.to_thread(call_ca, CheckRenewal(account, "web.test", ""))
    assert isinstance(outcome, AcmeFailed), "the response is no ACME directory"
    if "TLS" in outcome.error:
        raise OSError(outcome.error)


async def download_with_system_cas(server: Server, folder: Path) -> None:
    artefact = artefact_of(server.url, hashlib.sha256(b"ok").hexdigest())
    await asyncio.to_thread(stored_copy, artefact, folder, downloads_locally=True)


async def installer_with_system_cas(server: Server, _: Path) -> None:
    (await asyncio.to_thread(install.open_url, server.url, {})).close()


@pytest.mark.parametrize("trusted", ["root", "intermediate", "stranger"])
@pytest.mark.parametrize(
    "client",
    [
        *(registry_with_certs_d, splunk, external_ca, acme),
        *(registry_with_system_cas, download_with_system_cas, installer_with_system_cas),
    ],
)
async def test_a_plain_root_or_intermediate_ca_is_trusted_and_no_other(
    client: Callable[[Server, Path], Awaitable[None]],
    trusted: str,
    certificates: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ca_file = certificates / f"{trusted}.crt"
    is_system_ca = client.__name__.endswith("system_cas")
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file if is_system_ca else certificates / "stranger.crt"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    system_tls_context.cache_clear()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates / "chain.crt", certificates / "server.key")
    answered = []

    async def answer(request: web.BaseRequest) -> web.Response:
        answered.append(request.path)
        return web.Response(text="ok")

    server = RawTestServer(answer)
    await server.start_server(ssl=tls)
    refusal = pytest.raises((OSError, DeployError, ExternalCAFailure), match="certificate")
    async with server:
        with refusal if trusted == "stranger" else nullcontext():
            await client(Server(server.port, ca_file), tmp_path)
    assert bool(answered) == (trusted != "stranger")
