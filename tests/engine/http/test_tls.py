"""Over TCP, only clients with a client certificate are served."""

import asyncio
import json
import shutil
import ssl
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography import x509
from lib.docker_api.raw_client import RawClient, client_context, docker_files, node_of, over_tls
from lib.pki.cluster_ca import ClusterCA
from lib.pki.imported_cas import make_ca
from msgspec.structs import replace

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.tls import CERTIFICATE, KEY
from pyswarm.engine.http import tls
from pyswarm.engine.http.tls import RevokedFile, TlsAcceptor
from pyswarm.proto.model.states import Role

PING = b"GET /_ping HTTP/1.0\r\n\r\n"
OURS, OTHERS = ClusterCA(), ClusterCA()


def of_docker(folder: Path) -> tuple[Path, ...]:
    return folder / "cert.pem", folder / "key.pem"


def of_node(folder: Path) -> tuple[Path, ...]:
    return folder / CERTIFICATE, folder / KEY


SHOWN = {
    "a client's": lambda folder: of_docker(docker_files(OURS, folder)),
    "none": lambda _: (),
    "an expired one": lambda folder: of_docker(docker_files(OURS, folder, days_ago=2)),
    "another CA's": lambda folder: of_docker(docker_files(OTHERS, folder)),
    "a server's": lambda folder: of_docker(docker_files(OURS, folder, ["node.example"])),
    "a worker's": lambda folder: of_node(OURS.issue(folder, "w2")),
    "a manager's": lambda folder: of_node(OURS.issue(folder, "m1", Role.MANAGER)),
}


async def heard(port: int, files: tuple[Path, ...]) -> bytes:
    client = await RawClient.to(port, client_context(OURS, *files))
    client.send(PING)
    try:
        return (await client.until())[-2:]
    finally:
        client.close()


@pytest.mark.parametrize(
    ("client_ca", "served"),
    [
        pytest.param("", "a client's", id="the cluster's CA"),
        pytest.param("docker-api/ca.pem", "a client's", id="the cluster's CA, configured as a custom one"),
        pytest.param("others/ca.pem", "another CA's", id="a custom CA"),
    ],
)
async def test_only_trusted_client_certificates_are_accepted(tmp_path: Path, client_ca: str, served: str) -> None:
    paths = node_of(OURS, tmp_path)
    docker_files(OTHERS, paths.config_file.parent / "others")
    async with over_tls(paths, client_ca=client_ca) as port:
        answers = {name: await heard(port, shown(tmp_path / name)) for name, shown in SHOWN.items()}
    assert answers == {name: b"OK" if name == served else b"" for name in SHOWN}


async def test_a_node_that_has_left_rejects_its_former_clusters_clients(tmp_path: Path) -> None:
    paths, files = node_of(OURS, tmp_path), SHOWN["a client's"](tmp_path / "client")
    async with over_tls(paths) as port:
        assert await heard(port, files) == b"OK"
        shutil.rmtree(paths.certificates)
        assert await heard(port, files) == b""
        OTHERS.issue(paths.certificates, "w1")
        assert await heard(port, files) == b""


async def test_a_client_of_another_cluster_with_the_same_ca_is_rejected(tmp_path: Path) -> None:
    paths, files = node_of(OURS, tmp_path), SHOWN["a client's"](tmp_path / "client")
    async with over_tls(paths) as port:
        for cluster_id, answer in ((OURS.cluster_id, b"OK"), ("sibling", b"")):
            paths.node_file.write_text(json.dumps({"node_id": "w1", "role": "worker", "cluster_id": cluster_id}))
            assert await heard(port, files) == answer


async def test_an_intermediate_is_the_only_trust_anchor(tmp_path: Path) -> None:
    parent, ours, sibling = make_ca("parent"), ClusterCA(), ClusterCA()
    for name, ca in (("ours", ours), ("sibling", sibling)):
        pair = make_ca(name, parent=parent)
        ca.root = replace(ca.root, certificate_pem=pair.certificate_pem, key_pem=pair.key_pem)
    answers = []
    async with over_tls(node_of(ours, tmp_path)) as port:
        for ca in (ours, sibling):
            context = client_context(ours, *of_docker(docker_files(ca, tmp_path / "client")))
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            client = await RawClient.to(port, context)
            client.send(PING)
            answers.append((await client.until())[-2:])
            client.close()
    assert answers == [b"OK", b""]


def serial_of(folder: Path) -> str:
    """As `openssl x509 -serial` prints it."""
    return f"serial={x509.load_pem_x509_certificate((folder / 'cert.pem').read_bytes()).serial_number:X}"


@pytest.mark.parametrize(
    ("text", "served"),
    [
        pytest.param("# empty\n\n", ["lost", "new"], id="none"),
        pytest.param("{lost}  # a laptop\n", ["new"], id="one by its serial"),
        pytest.param("only {new}", ["new"], id="all but one"),
        pytest.param("only {new}\nonly {lost}\n{lost}", ["new"], id="one that is named both ways"),
        pytest.param("{lost}\nalice\n", [], id="an unreadable line rejects all clients"),
    ],
)
async def test_certificates_are_revoked_without_a_restart(tmp_path: Path, text: str, served: list[str]) -> None:
    paths, folders = node_of(OURS, tmp_path), {name: docker_files(OURS, tmp_path / name) for name in ("lost", "new")}
    async with over_tls(paths) as port:
        assert await heard(port, of_docker(folders["lost"])) == b"OK"
        serials = {name: serial_of(folder) for name, folder in folders.items()}
        (paths.config_file.parent / tls.REVOKED).write_text(text.format(**serials))
        assert [name for name, folder in folders.items() if await heard(port, of_docker(folder))] == served


async def test_a_connection_does_not_outlast_its_certificates_revocation(tmp_path: Path) -> None:
    paths, folder = node_of(OURS, tmp_path), docker_files(OURS, tmp_path / "lost")
    ping = b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n"
    async with over_tls(paths) as port:
        client = await RawClient.to(port, client_context(OURS, *of_docker(folder)))
        client.send(ping)
        assert (await client.until(b"\r\n\r\nOK")).startswith(b"HTTP/1.1 200")
        (paths.config_file.parent / tls.REVOKED).write_text(serial_of(folder))
        client.send(ping)
        assert await client.until() == b""
        client.close()


async def test_plain_http_gets_an_explanation_and_is_not_served(tmp_path: Path) -> None:
    async with over_tls(node_of(OURS, tmp_path)) as port:
        client = await RawClient.to(port)
        client.send(PING)
        assert (await client.until()).endswith(b"Client sent an HTTP request to an HTTPS server.\n")
        client.close()


async def test_idle_connections_do_not_lock_clients_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls, "HANDSHAKES_MAX", 3)
    async with over_tls(node_of(OURS, tmp_path)) as port:
        silent = [await RawClient.to(port) for _ in range(5)]
        assert await heard(port, SHOWN["a client's"](tmp_path / "client")) == b"OK"
        assert await asyncio.wait_for(silent[0].until(), tls.HANDSHAKE_SECONDS / 2) == b""
        for each in silent:
            each.close()


async def test_a_custom_cas_client_need_not_name_the_cluster(tmp_path: Path) -> None:
    paths = node_of(OURS, tmp_path)
    paths.node_file.write_text(json.dumps({"node_id": "w1", "role": "worker", "cluster_id": "sibling"}))
    async with over_tls(paths, client_ca="docker-api/ca.pem") as port:
        assert await heard(port, SHOWN["a client's"](tmp_path / "client")) == b"OK"


@pytest.mark.parametrize(
    ("trusts_cluster", "root", "is_trusted"), [(True, OURS, True), (True, OTHERS, False), (False, OTHERS, True)]
)
def test_a_connection_ends_when_the_cluster_retires_its_root(
    caplog, trusts_cluster: bool, root, is_trusted: bool
) -> None:
    acceptor = Mock(_trusts_cluster=trusts_cluster, _current_roots=root.root.certificate_pem.encode)
    der = ssl.PEM_cert_to_DER_cert(OURS.sign(make_csr()[1], "w1"))
    assert TlsAcceptor._is_trusted(acceptor, der, b"the roots at the handshake", "peer") == is_trusted
    assert ("retired root" in caplog.text) != is_trusted


def test_a_serial_number_that_is_added_to_the_list_is_refused_and_logged(tmp_path: Path, caplog) -> None:
    acceptor = Mock(_revoked=RevokedFile(tmp_path / "revoked"))
    for text, is_authorized in (("serial=0A\n", True), ("serial=0A\nserial=0B\n", False)):
        (tmp_path / "revoked").write_text(text)
        assert TlsAcceptor._is_authorized(acceptor, "0B", "peer") == is_authorized
        assert ("certificate revoked" in caplog.text) != is_authorized
