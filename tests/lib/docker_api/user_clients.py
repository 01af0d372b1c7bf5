"""The Docker API of a manager in `user_cluster`, on a loopback port, and clients that present a certificate to it."""

import asyncio
import json
import os
import re
import ssl
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from lib.docker_api.client import EngineResponse
from lib.docker_api.raw_client import RawClient, over_tls
from lib.managers.user_cluster import UserCluster
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.audit_record import Record, parse_line
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.tls import Certificates
from pyswarm.engine.node import Node
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import audit_pb2, audit_pb2_grpc, ca_pb2, ca_pb2_grpc


class WatchedNode(Node):
    """`local_uses` names each use of a daemon other than the manager."""

    def __init__(self, paths: NodePaths) -> None:
        super().__init__(paths)
        self.local_uses: list[str] = []

    def record(self) -> NodeRecord | None:
        """No pyswarmd runs here to note that the manager has become a member."""
        record = super().record()
        return record and replace(record, bootstrap=None)

    def channel(self, socket: Path) -> Any:
        if socket != self.paths.manager_socket:
            self.local_uses.append(socket.name)
        return super().channel(socket)

    async def call_supervisor(self, op: str, **options: Any) -> dict[str, Any]:
        self.local_uses.append(op)
        return await super().call_supervisor(op, **options)


def docker_certificates(cluster: UserCluster, hosts: Sequence[str] = ()) -> Certificates:
    """Return what `pyswarm docker-certificate` issues."""
    key, csr = make_csr()
    request = ca_pb2.CertifyForDockerApiRequest(csr_pem=csr, hosts=hosts, expiry_seconds=3600)
    issued = cluster.as_root(lambda channel: ca_pb2_grpc.LocalCAStub(channel).CertifyForDockerApi(request))
    return Certificates(issued.root_ca_pem.encode(), issued.certificate_pem.encode(), key.encode())


def write_docker_files(folder: Path, certificates: Certificates) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for name, pem in zip(("ca", "cert", "key"), certificates, strict=True):
        (folder / f"{name}.pem").write_bytes(pem)
    return folder


@asynccontextmanager
async def engine_on(cluster: UserCluster, node: Node, *, client_ca: str = "") -> AsyncIterator[int]:
    """Yield the port."""
    write_docker_files(node.paths.config_file.parent / "docker-api", docker_certificates(cluster, ["127.0.0.1"]))
    async with over_tls(node.paths, node=node, client_ca=client_ca) as port:
        yield port


def audit_records(cluster: UserCluster, user: str) -> list[Record]:
    async def read(channel: Any) -> list[Any]:
        request = audit_pb2.ListAuditRecordsRequest(filter=audit_pb2.AuditFilter(user=user))
        responses = audit_pb2_grpc.AuditStub(channel).ListRecords(request)
        return [parse_line(line) async for response in responses for line in response.records]

    return cluster.as_root(read)


class TlsClient:
    """Keeps one connection for as long as the engine does. `folder` gets the files of `DOCKER_CERT_PATH`."""

    def __init__(self, port: int, folder: Path, certificates: Certificates) -> None:
        self._port, self._folder = port, write_docker_files(folder, certificates)
        self._context = ssl.create_default_context(cadata=certificates.root.decode())
        if certificates.certificate:
            self._context.load_cert_chain(folder / "cert.pem", folder / "key.pem")
        self._connection: RawClient | None = None

    async def __aenter__(self) -> "TlsClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def ask(self, method: str, target: str, body: Any = None) -> EngineResponse:
        """The status is 0 if the connection was closed instead. A streamed body is left to `until`."""
        self._connection = self._connection or await RawClient.to(self._port, self._context)
        data = b"" if body is None else json.dumps(body).encode()
        fields = f"Host: docker\r\nContent-Type: application/json\r\nContent-Length: {len(data)}"
        self._connection.send(f"{method} {target} HTTP/1.1\r\n{fields}\r\n\r\n".encode() + data)
        head = (await self.until(b"\r\n\r\n")).decode()
        headers = dict(re.findall(r"(?m)^([\w-]+): (.*)\r$", head))
        has_json = method != "HEAD" and headers.get("Content-Type") == "application/json"
        is_buffered = has_json and "Content-Length" in headers
        return EngineResponse(int(head[9:12] or 0), headers, await self.until(b"\n") if is_buffered else b"")

    async def until(self, mark: bytes | None = None) -> bytes:
        assert self._connection is not None
        return await self._connection.until(mark)

    def close(self) -> None:
        """The next request opens a new connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def docker(self, *words: str, input: str = "") -> subprocess.CompletedProcess[str]:
        environment = {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": f"tcp://127.0.0.1:{self._port}",
            "DOCKER_TLS_VERIFY": "1",
            **dict.fromkeys(("DOCKER_CERT_PATH", "DOCKER_CONFIG"), str(self._folder)),
        }
        return await asyncio.to_thread(
            subprocess.run, ["docker", *words], env=environment, input=input, capture_output=True, text=True,
            timeout=TIMEOUT_SECONDS, check=False,
        )  # fmt: skip
