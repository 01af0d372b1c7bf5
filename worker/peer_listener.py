"""The worker's mutual-TLS listener for other nodes, which image peers and volume moves share.

The port is open only while one of them needs it. Each servicer checks by itself what a caller may read.
"""

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING

from pyswarm.common.node.addresses import with_port
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.pki.trust import check_trusted
from pyswarm.common.rpc.server import AddServicer, AuthInterceptor, ListenerKind, add_secure_port, build_server
from pyswarm.common.rpc.tls import read_certificates, server_credentials
from pyswarm.proto.paths import LAYERS_PORT

if TYPE_CHECKING:
    import grpc.aio


class PeerListener:
    def __init__(self, certificates: Path, node: NodeRecord, *, port: int = LAYERS_PORT) -> None:
        self.port = port
        self._certificates = certificates
        self._node = node
        self._add_servicers: list[AddServicer] = []
        self._users: set[object] = set()
        self._lock = asyncio.Lock()
        self._server: grpc.aio.Server | None = None

    def register(self, add_servicer: AddServicer) -> None:
        """Register `add_servicer` to be called whenever the port is opened. Call before the first `acquire`."""
        self._add_servicers.append(add_servicer)

    async def acquire(self, user: object) -> None:
        """Keep the port open until `release(user)`; idempotent. Raises FailedPrecondition if it cannot be bound."""
        async with self._lock:
            if self._server is None:
                auth = AuthInterceptor(
                    ListenerKind.MUTUAL, cluster_id=self._node.cluster_id, check_root=self._check_root
                )
                server = build_server(auth, self._add_servicers)
                address = with_port(self._node.listen_addr, self.port)
                add_secure_port(server, address, server_credentials(self._certificates))
                self._server = server
                await server.start()
            self._users.add(user)

    async def release(self, user: object) -> None:
        """Close the port unless another user needs it; idempotent."""
        self._users.discard(user)
        async with self._lock:
            if not self._users and self._server is not None:
                server, self._server = self._server, None
                await server.stop(None)

    def _check_root(self, certificate_pem: bytes) -> None:
        check_trusted(certificate_pem, read_certificates(self._certificates).root)
