"""Lightweight nodes for peer-to-peer image transfer: the real image store, servicer and fetcher, without daemons or
managers.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from lib.images.oci_images import MadeImage, oci_layout

from pyswarm.agent_runtime.image.exchange_service import ExchangeService
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.common.node_config.parse import read_text
from pyswarm.common.pki.image_tickets import make_ticket
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.server import serve_unix
from pyswarm.manager.core.ca.root import key_to_pem, new_key
from pyswarm.manager.core.ca.tickets import public_ticket_key
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.proto.v1.layers_pb2_grpc import add_LayerExchangeServicer_to_server
from pyswarm.worker.image_peers.distribution import ImageDistribution
from pyswarm.worker.image_peers.pull_status import PullStatus
from pyswarm.worker.peer_listener import PeerListener

CLUSTER = "cluster-1"
TICKET_KEY = new_key()
PUBLIC_TICKET_KEY = public_ticket_key(key_to_pem(TICKET_KEY))


@dataclass
class LayerNode:
    name: str
    paths: NodePaths
    store: ImageStore
    part: ImageDistribution
    as_source: pb.ImageSource

    async def load(self, name: str, image: MadeImage) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield oci_layout((name, image))

        await self.store.load(chunks())
        self.part.assigned.take(
            {image.digest: pb.AssignedImage(id=image.digest, may_be_asked_for=True, ticket_key=PUBLIC_TICKET_KEY)}
        )

    async def fetch(self, assignment: pb.AssignedImage, status: PullStatus | None = None) -> str:
        """Do as for a task; return the remark."""
        self.part.assigned.take({assignment.id: assignment})
        pull = partial(self.store.pull, assignment.reference, lambda _: None)
        return await self.part.ensure_image(assignment.reference, pull, status or PullStatus(assignment.reference))


def assigned(
    node_id: str,
    reference: str,
    sources: Sequence[pb.ImageSource],
    *,
    of_cluster: bool = False,
) -> pb.AssignedImage:
    """Return the leader's assignment for a node that has yet to fetch an image."""
    digest = reference.partition("@")[2]
    ticket = make_ticket(TICKET_KEY, digest, node_id, now=SYSTEM_CLOCK.now())
    return pb.AssignedImage(
        id=digest,
        reference=reference,
        may_be_asked_for=True,
        ticket=ticket,
        ticket_key=PUBLIC_TICKET_KEY,
        sources=sources,
        is_of_cluster=of_cluster,
    )


@asynccontextmanager
async def layer_node(
    root: Path, host: str, port: int, *, settings: str = "", insecure: Sequence[str] = ()
) -> AsyncIterator[LayerNode]:
    """Run the node named after `root`. Its certificates must exist already."""
    paths = NodePaths(root)
    paths.worker.mkdir(parents=True, exist_ok=True)
    store = ImageStore(paths.runtime, RegistrySettings(insecure=insecure, environment={}))
    service = ExchangeService(store.exchange, serves=True)
    server = await serve_unix(root / "s", [partial(add_LayerExchangeServicer_to_server, service)])
    record = NodeRecord(node_id=root.name, cluster_id=CLUSTER, role=Role.WORKER, listen_addr=host)
    try:
        async with open_unix_channel(root / "s") as channel:
            listener = PeerListener(paths.certificates, record, port=port)
            part = ImageDistribution(paths, read_text(settings.encode()).settings, runtime=channel, listener=listener)
            running = asyncio.create_task(part.run(lambda _: asyncio.sleep(0)))
            source = pb.ImageSource(node_id=root.name, name=root.name, host=host, port=port, is_new=True)
            try:
                yield LayerNode(root.name, paths, store, part, source)
            finally:
                running.cancel()
                await asyncio.wait([running])
    finally:
        await server.stop(None)
        (root / "s").unlink(missing_ok=True)
