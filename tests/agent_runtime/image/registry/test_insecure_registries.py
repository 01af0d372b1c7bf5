"""Registries on loopback or under insecure-registries may have TLS with any certificate, as in Docker."""

import socket
import ssl
from pathlib import Path

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image
from lib.images.registry import docker_registry
from lib.pki.certificates import CertificateMaker

from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.errors import Reason, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.long

IMAGE = make_image(*(layer_tar(entry(f"file-{number}")) for number in range(3)))


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


@pytest.fixture
def certificates(tmp_path: Path) -> Path:
    return CertificateMaker().issue(tmp_path / "made", "registry.test")


@pytest.fixture
def tls(certificates: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "node.crt", certificates / "node.key")
    return context


@pytest.mark.kernel
async def test_registries_with_tls_on_loopback_work(tmp_path: Path, certificates: Path, tls: ssl.SSLContext) -> None:
    """The first server hangs up on plain HTTP; the real one answers it with status 400."""
    store = ImageStore(tmp_path / "store")
    async with faulty_registry(IMAGE, tls=tls) as registry:
        await store.pull(registry.reference, ignore)
    with docker_registry(certificates=certificates) as real:
        await store.tag(registry.reference, f"{real.host}/web:1")
        await store.remove(registry.reference, force=False, in_use=lambda _: False)
        await store.push(f"{real.host}/web:1", lambda _: None)
        assert (await ImageStore(tmp_path / "other").pull(f"{real.host}/web:1", ignore)).id == IMAGE.id


async def test_only_a_listed_registry_may_have_an_unknown_certificate(
    tmp_path: Path, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    loopback = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: loopback)
    async with faulty_registry(IMAGE, tls=tls) as registry:
        host = registry.host.replace("127.0.0.1", "registry.test")

        async def resolve(insecure: str) -> str:
            settings = RegistrySettings(insecure=[insecure], environment={})
            return await ImageStore(tmp_path / "store", settings).resolve_digest(f"{host}/web:1")

        assert await resolve(host) == IMAGE.digest
        with pytest.raises(Unavailable, match="certificate") as raised:
            await resolve("registry.test:1")
    assert raised.value.reason == Reason.UNTRUSTED_CERTIFICATE


async def test_a_registry_on_loopback_is_sent_its_client_certificate(
    tmp_path: Path, certificates: Path, tls: ssl.SSLContext
) -> None:
    tls.load_verify_locations(certificates / "root-ca.crt")
    tls.verify_mode = ssl.CERT_REQUIRED
    async with faulty_registry(IMAGE, tls=tls) as registry:
        own = tmp_path / "certs.d" / registry.host
        own.mkdir(parents=True)
        (own / "client.cert").write_bytes((certificates / "node.crt").read_bytes())
        (own / "client.key").write_bytes((certificates / "node.key").read_bytes())
        store = ImageStore(tmp_path / "store", RegistrySettings(certificates=[own.parent]))
        assert await store.resolve_digest(registry.reference) == IMAGE.digest
