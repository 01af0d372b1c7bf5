"""The `LocalNetworks` gRPC servicer: decode, call `StandaloneNetworks` and its catalogue, encode."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.common.values.standalone_ids import STANDALONE_ID_CHARACTERS
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import BUILT_IN, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.v1 import build_pb2, local_pb2_grpc, networks_pb2, types_pb2
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.networks.starting import network_not_found

Change = Callable[[str, Callable[[str, StandaloneSpec], Awaitable[StandaloneSpec]]], Awaitable[str]]
"""Finds a container, stores the spec that the function returns for it under its lock, and returns its id."""


class LocalNetworksServicer(local_pb2_grpc.LocalNetworksServicer):
    def __init__(self, networks: StandaloneNetworks, change: Change) -> None:
        self._networks = networks
        self._catalogue = networks.catalogue
        self._change = change
        self._lock = asyncio.Lock()

    async def CreateLocalNetwork(
        self, request: networks_pb2.CreateNetworkRequest, context: Any
    ) -> networks_pb2.CreateNetworkResponse:
        spec, cluster = from_message(request.spec, NetworkSpec), self._networks.cluster
        cluster_networks = await cluster.visible_networks() if cluster is not None else []
        async with self._lock:
            network, warnings = await self._catalogue.create(spec, cluster_networks)
        await self._networks.emit_event("create", network)
        return networks_pb2.CreateNetworkResponse(network=to_message(network, types_pb2.Network), warnings=warnings)

    async def ListLocalNetworks(
        self, request: pb.ListLocalNetworksRequest, context: Any
    ) -> pb.ListLocalNetworksResponse:
        requested = [self._catalogue.for_clients(self._find(text)) for text in request.networks]
        networks, used = requested or self._catalogue.all(), self._networks.used_ids()
        return pb.ListLocalNetworksResponse(
            networks=[to_message(network, types_pb2.Network) for network in networks],
            used_ids=[network.id for network in networks if network.id in used],
        )

    async def RemoveLocalNetwork(
        self, request: networks_pb2.RemoveNetworkRequest, context: Any
    ) -> networks_pb2.RemoveNetworkResponse:
        async with self._lock, AsyncExitStack() as stack:
            network, provider = self._find(request.id), self._networks.provider
            name = network.spec.name
            if name in BUILT_IN:
                raise FailedPrecondition(
                    f"{name} is a pre-defined network and cannot be removed",
                    remedy="Only networks created with `pyswarm network create` can be removed.",
                )
            if provider.current is not None or provider.has_sandbox_files:
                await stack.enter_async_context(provider.locked())
            if network.id in self._networks.used_ids():
                raise FailedPrecondition(
                    f"error while removing network: network {name} id {network.id} has active endpoints",
                    remedy=f"Stop or disconnect its containers: `pyswarm network inspect {name}` lists them.",
                )
            await self._catalogue.remove(network)
        await self._networks.emit_event("destroy", network)
        return networks_pb2.RemoveNetworkResponse()

    async def ConnectOwnContainer(self, request: pb.ConnectOwnContainerRequest, context: Any) -> pb.ChangeResult:
        endpoint = from_message(request.endpoint, StandaloneEndpoint)
        id = await self._change(request.container, lambda id, spec: self._networks.connect(id, spec, endpoint))
        return pb.ChangeResult(id=id)

    async def DisconnectOwnContainer(self, request: pb.DisconnectOwnContainerRequest, context: Any) -> pb.ChangeResult:
        id = await self._change(
            request.container, lambda id, spec: self._networks.disconnect(id, spec, request.network)
        )
        return pb.ChangeResult(id=id)

    async def LendNetwork(self, request: pb.LendNetworkRequest, context: Any) -> AsyncIterator[build_pb2.BuildNetwork]:
        id = os.urandom(STANDALONE_ID_CHARACTERS // 2).hex()
        spec = await self._networks.check(
            StandaloneSpec(f"build-{id[:12]}", endpoints=(StandaloneEndpoint(request.network),))
        )
        try:
            joined = await self._networks.join(id, spec)
            yield build_pb2.BuildNetwork(
                network_namespace=joined.namespace,
                dns_servers=[EMBEDDED_DNS_ADDRESS] if joined.has_embedded_dns else [],
                machines_resolver=joined.gateway,
            )
            await asyncio.Event().wait()  # until the caller goes away
        finally:
            await self._networks.leave(id)

    def _find(self, text: str) -> Network:
        if (network := self._catalogue.find(text)) is None:
            raise network_not_found(text)
        return network
