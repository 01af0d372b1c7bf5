"""Request and release endpoints for standalone containers on the cluster's attachable networks.

An endpoint that no container of this node uses is released whenever the views show it. That covers a boot, and a
container that exited while no manager was reachable.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.objects import Network
from pyswarm.proto.rpc.client import ManagerPool
from pyswarm.proto.v1 import networks_pb2 as pb
from pyswarm.proto.v1.networks_pb2_grpc import NetworksStub

if TYPE_CHECKING:
    from pyswarm.worker.network.networks import Networks

log = get_logger(__name__)

ASK_SECONDS = 15.0
AVOID_SECONDS = 2.0
"""How long the creation of a local network waits to learn the cluster's subnets."""
TOLD_SECONDS = 20.0


class ClusterNetworks:
    def __init__(self, pool: ManagerPool, network: "Networks") -> None:
        self._pool = pool
        self._network = network
        self._joining: Counter[str] = Counter()
        self._one_at_a_time = asyncio.Lock()
        """Without it, an endpoint that is being requested again could be released."""
        self._given_back: set[tuple[str, str]] = set()
        """Container and network of released endpoints that the views may still show."""

    async def known(self) -> list[Network]:
        """Return the networks visible to this node; none while no manager responds."""
        try:
            return await self._listed([], AVOID_SECONDS)
        except SwarmError as error:
            log.warning("the cluster's networks cannot be listed", reason=error.message)
            return []

    async def find(self, text: str) -> Network | None:
        """Return an attachable network. Raises FailedPrecondition for another, and Unavailable."""
        try:
            network = (await self._listed([text], ASK_SECONDS))[0]
        except NotFound:
            return None
        if not network.spec.attachable:
            raise FailedPrecondition(
                f"Could not attach to network {text}: network {network.spec.name} not manually attachable",
                remedy="Use a network that was made with --attachable.",
            )
        return network

    @contextmanager
    def joining(self, id: str) -> Iterator[None]:
        """Release none of a container's endpoints within this context."""
        self._joining[id] += 1
        try:
            yield
        finally:
            self._joining -= Counter([id])

    async def attach(self, id: str, network: str, *, name: str, aliases: tuple[str, ...], address: str) -> str:
        """Return a container's address on the network with that id, once the node's views have it."""
        request = pb.ConnectContainerRequest(
            network=network, container_id=id, name=name, aliases=aliases, address=address
        )
        try:
            async with asyncio.timeout(TOLD_SECONDS):
                if (id, network) in self._given_back:
                    # Otherwise the endpoint of its last run, which may have the same address, would pass for the new
                    # one.
                    await self._give_back(id, network, ASK_SECONDS)
                    await self._network.until_taken_back(network, id)
                async with self._one_at_a_time:
                    self._given_back.discard((id, network))
                    made = await self._ask(lambda stub: stub.ConnectContainer(request), ASK_SECONDS)
                await self._network.until_told(network, made.address, id)
        except TimeoutError as error:
            raise Unavailable(
                f"this node has not received network {network} from the managers",
                remedy="`pyswarm info` shows whether it reaches them.",
            ) from error
        return str(made.address)

    async def release(self, id: str, network_id: str) -> None:
        """Release an endpoint unless its container uses it. `release_unused` retries after a failure."""
        async with self._one_at_a_time:
            if self._is_wanted(id, network_id):
                return
            try:
                await self._give_back(id, network_id, AVOID_SECONDS)
            except SwarmError as error:
                log.warning(
                    "failed to release a container's address; retrying later", container=id, reason=error.message
                )

    async def release_left(self) -> None:
        """Release this node's endpoints in the views that no container uses."""
        if not self._network.is_usable.is_set():
            return
        shown = self._network.attached_own()
        self._given_back.intersection_update(shown)
        for id, network_id in shown:
            await self.release(id, network_id)

    async def _give_back(self, id: str, network_id: str, seconds: float) -> None:
        self._given_back.add((id, network_id))
        request = pb.DisconnectContainerRequest(network=network_id, container_id=id)
        with suppress(NotFound, FailedPrecondition):  # it is gone already
            await self._ask(lambda stub: stub.DisconnectContainer(request), seconds)

    def _is_wanted(self, id: str, network_id: str) -> bool:
        presence = self._network.own.present.get(id)
        return id in self._joining or (presence is not None and any(s.network_id == network_id for s in presence.seats))

    async def _listed(self, ids: list[str], seconds: float) -> list[Network]:
        answer = await self._ask(lambda stub: stub.ListNetworks(pb.ListNetworksRequest(ids=ids)), seconds)
        return [from_message(each, Network) for each in answer.networks]

    async def _ask(self, ask: Callable[[NetworksStub], Any], seconds: float) -> Any:
        try:
            async with asyncio.timeout(seconds):
                return await self._pool.call(lambda channel: ask(NetworksStub(channel)))
        except TimeoutError as error:
            raise Unavailable("no manager answers", remedy="`pyswarm info` shows whether one is reachable.") from error
