"""Links for tasks of this node that were connected to a network manually (`pyswarm network connect`).

The managers send each connection as an endpoint without a service, and the link exists for as long as that endpoint.
Standalone containers are attached by `sandboxes.py`.
"""

import asyncio
import socket
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS, RESOLVER_FILES, parse_nameservers
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.model.network_views import Endpoint
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns.controller import DnsController
from pyswarm.worker.network.model.container_links import NetworkRequest, free_link, overlay_links
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.node.host_network import NodeNetwork
from pyswarm.worker.network.overlay.overlay import Overlay


class ManualConnections:
    """A `Follower` that runs after the components it calls. `requests` is a live view of the node's containers."""

    def __init__(
        self, host: NodeNetwork, overlay: Overlay, dns: DnsController, requests: Mapping[str, NetworkRequest]
    ) -> None:
        self._host = host
        self._overlay = overlay
        self._dns = dns
        self._requests = requests
        self._desired: dict[str, dict[str, str]] = {}
        """Maps each container to its address on each network that it was connected to."""
        self.standalone_endpoints: set[tuple[str, str]] = set()
        """The (container, network) pairs for which the managers hold an endpoint of a local standalone container."""

    def of(self, id: str) -> dict[str, str]:
        """Return a container's address on each network that it was connected to."""
        return dict(self._desired.get(id, {}))

    async def converge(self, views: Views) -> None:
        self._desired, self.standalone_endpoints = {}, set()
        for network_id, view in views.networks.items():
            self.standalone_endpoints |= _standalone_keys(view.endpoints.values(), network_id, views)
            for endpoint in _manually_connected(view.endpoints.values(), views):
                self._desired.setdefault(endpoint.container_id, {})[network_id] = endpoint.address
        all_attached = await self._overlay.attached_networks()
        for id, attached in sorted(all_attached.items()):
            if is_standalone_id(id):
                continue
            links = overlay_links(self._requests[id]).values() if id in self._requests else ()
            for network_id in {*attached} - {link.network_id for link in links} - {*self._desired.get(id, ())}:
                await self._disconnect(id, network_id)
        for request in list(self._requests.values()):
            await self._restore(request, all_attached.get(request.id, ()), views)
        for id in sorted(self._desired):
            await self._connect(id)

    async def follow(self, views: Views, changes: Changes) -> None:
        for change in changes.networks:
            self.standalone_endpoints -= _standalone_keys((delta.old for delta in change.endpoints), change.id, views)
            self.standalone_endpoints |= _standalone_keys((delta.new for delta in change.endpoints), change.id, views)
            for endpoint in _manually_connected((delta.old for delta in change.endpoints), views):
                await self._disconnect(endpoint.container_id, change.id)
            for endpoint in _manually_connected((delta.new for delta in change.endpoints), views):
                self._desired.setdefault(endpoint.container_id, {})[change.id] = endpoint.address
                await self._connect(endpoint.container_id)

    async def _restore(self, request: NetworkRequest, attached: Collection[str], views: Views) -> None:
        """Recreate a container's links that were deleted while no worker ran. The overlay does not know about these."""
        namespace = self._host.namespace_of(request.id)
        for link, endpoint in overlay_links(request).items():
            is_missing = endpoint.network_id not in attached and endpoint.network_id in views.networks
            if is_missing and request.id in self._requests and namespaces.is_pinned(namespace):
                await self._overlay.attach(
                    request.id, namespace, network_id=endpoint.network_id, address=endpoint.address, link=link
                )

    async def _connect(self, id: str) -> None:
        """Create a container's missing links, and give it DNS if it started without a network."""
        request, namespace = self._requests.get(id), self._host.namespace_of(id)
        if request is None or not namespaces.is_pinned(namespace):
            return  # the container has exited, which is about to be reported to the managers
        attached = (await self._overlay.attached_networks()).get(id, ())
        for network_id, address in self._desired[id].items():
            if network_id not in attached:
                links = await asyncio.to_thread(namespaces.within, namespace, socket.if_nameindex)
                link = free_link([name for _, name in links])
                await self._overlay.attach(id, namespace, network_id=network_id, address=address, link=link)
        if not request.addresses:
            await self._dns.register_client(
                id,
                namespace,
                address=await asyncio.to_thread(namespaces.within, namespace, dns_source_address),
                dns_servers=request.dns_servers,
                dns_search=request.dns_search,
                redirects=request.dns_servers or (self._host.gateway, *host_dns_servers()),
            )

    async def _disconnect(self, id: str, network_id: str) -> None:
        await self._overlay.detach(id, network_id=network_id)
        self._desired.get(id, {}).pop(network_id, None)
        if self._desired.get(id):
            await self._connect(id)  # its DNS queries may leave by another link now
            return
        self._desired.pop(id, None)
        if id not in self._requests or not self._requests[id].addresses:
            await self._dns.unregister_client(id)


def _manually_connected(endpoints: Iterable[Endpoint | None], views: Views) -> list[Endpoint]:
    local = (entry for entry in endpoints if entry and entry.node_number == views.place.number)
    return [entry for entry in local if not entry.service_id and not is_standalone_id(entry.container_id)]


def _standalone_keys(endpoints: Iterable[Endpoint | None], network_id: str, views: Views) -> set[tuple[str, str]]:
    local = () if is_standalone_id(network_id) else (e for e in endpoints if e and e.node_number == views.place.number)
    return {(endpoint.container_id, network_id) for endpoint in local if is_standalone_id(endpoint.container_id)}


def dns_source_address() -> str:
    """Return the source address of DNS queries in the calling thread's namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect((EMBEDDED_DNS_ADDRESS, 53))  # chooses a route, and sends nothing
        return str(sock.getsockname()[0])


def host_dns_servers() -> list[str]:
    """Return the DNS servers that a container without a network may have been given."""
    servers: list[str] = []
    for file in RESOLVER_FILES:
        with suppress(FileNotFoundError):
            servers += parse_nameservers(Path(file).read_text(errors="replace"))
    return [server for server in servers if ":" not in server]
