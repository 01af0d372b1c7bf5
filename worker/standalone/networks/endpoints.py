"""Network endpoints of standalone containers: check at create, join at each start, leave at each exit.

Calls for one container are serialized. Managers are called outside the network lock, so that no container waits for
another's response.
"""

import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext

from msgspec.structs import replace

from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.networks import BRIDGE, NONE, NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import (
    AttachedNetwork,
    PortBinding,
    StandaloneContainer,
    StandaloneEndpoint,
    StandaloneSpec,
)
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.standalone.sandbox import Sandbox, with_attachments
from pyswarm.worker.standalone.networks import describe, ports, validation
from pyswarm.worker.standalone.networks.addresses import requested_address
from pyswarm.worker.standalone.networks.attachments import (
    RequestedEndpoint,
    at_start,
    connected,
    link_index,
    linked_by,
    metadata_access_of,
    names_of,
    with_endpoint,
)
from pyswarm.worker.standalone.networks.catalogue import Catalogue
from pyswarm.worker.standalone.networks.cluster import ClusterNetworks
from pyswarm.worker.standalone.networks.provider import NetworkProvider
from pyswarm.worker.standalone.networks.starting import (
    JoinResult,
    PortAllocator,
    join_result_of,
    namespace_owner,
    network_not_found,
    probe_socket_of,
    with_address,
)
from pyswarm.worker.standalone.networks.validation import OF_CONTAINER
from pyswarm.worker.standalone.shared_containers import joinable_sandboxes

__all__ = ["EmitEvent", "JoinResult", "StandaloneNetworks"]

EmitEvent = Callable[[str, str, dict[str, str]], Awaitable[None]]
"""Called with an event's action, its network's id, and its attributes."""


class StandaloneNetworks:
    """One per worker process. The caller runs and closes `provider`."""

    def __init__(self, paths: NodePaths, settings: NodeSettings, provider: NetworkProvider, *, emit: EmitEvent) -> None:
        self.catalogue = Catalogue(paths.local_networks, settings.subnet, settings.default_address_pools)
        self.provider = provider
        self.stored_specs: Callable[[], Iterable[StandaloneSpec]] = tuple
        """Returns the specs of all containers, including stopped ones: the addresses that they request are reserved."""
        self._emit = emit
        self._ports = PortAllocator()
        self._links: dict[str, tuple[Sandbox, StandaloneSpec, tuple[AttachedNetwork, ...]]] = {}
        """Cache of the links of joined containers, with their inputs: every container list needs them all."""

    @property
    def cluster(self) -> ClusterNetworks | None:
        return self.provider.cluster

    async def keep_only(self, running: Collection[str]) -> None:
        """Release what the last worker allocated to containers that no longer run."""
        if self.provider.has_sandbox_files:
            async with self.provider.locked() as network:
                ended = [id for id in network.standalone.by_id if id not in running]
            for id in ended:
                await self.leave(id)

    # -- containers

    async def check(self, spec: StandaloneSpec) -> StandaloneSpec:
        """Return a new container's spec with normalized endpoints and ports. Raises if they are invalid."""
        endpoints, names = validation.endpoints_of(spec), []
        for endpoint in endpoints:
            try:
                is_shared = endpoint.network.startswith(OF_CONTAINER)
                names.append(endpoint.network if is_shared else (await self._resolve(endpoint)).network.spec.name)
            except NotFound as error:
                # `docker run` interprets any NotFound from a create as a missing image, and pulls it.
                raise InvalidArgument(error.message, remedy=error.remedy) from error
            validation.check_on_built_in(endpoint, names[-1])
        validation.check_combination(names)
        validation.check_interface_names(endpoints)
        ports.requested_ports(spec, ())
        resolved = (replace(e, network=n) for e, n in zip(endpoints, names, strict=True))
        return replace(spec, endpoints=tuple(resolved), ports=tuple(map(ports.normalize, spec.ports)))

    async def join(self, id: str, spec: StandaloneSpec, *, exposed: Iterable[str] = ()) -> JoinResult:
        """Give a starting container its namespace, links, names and ports. A failure rolls them back."""
        await self.leave(id)
        if spec.endpoints and validation.is_exclusive_mode(spec.endpoints[0].network):
            return await self._join_exclusive(id, spec)
        with self._joining(id):
            requested = [await self._attach_at_start(id, spec, endpoint) for endpoint in spec.endpoints]
            async with self.provider.locked() as network:
                requested = [with_address(ep, network, self.catalogue, self.stored_specs()) for ep in requested]
                running = network.standalone.by_id.values()
                linked = tuple(link for ep in requested if ep.is_bridge for link in linked_by(ep.endpoint, running))
                sandbox = await self._ports.allocate(at_start(id, spec, requested), spec, exposed, requested, network)
                created = await network.standalone.put(sandbox)
        for ep in requested:
            await self.emit_event("connect", ep.network, container=id)
        return join_result_of(created, network, linked=linked)

    async def leave(self, id: str) -> None:
        """Release a container's network resources. Does nothing if it has none."""
        if self.provider.knows_all_sandboxes and self._sandbox(id) is None:
            return
        async with self.provider.locked() as network:
            sandbox = network.standalone.by_id.get(id)
            await network.standalone.remove(id)
            self._links.pop(id, None)
        for network_id, name in describe.networks_of(sandbox) if sandbox is not None else ():
            await self._after_disconnect(id, network_id, name)

    async def rename(self, id: str, spec: StandaloneSpec) -> None:
        """Give a running container the DNS name in `spec` instead of its old one."""
        if (sandbox := self._sandbox(id)) is None:
            return
        for attachment in sandbox.attachments:
            if not attachment.is_node_local and self.cluster is not None:
                await self.cluster.attach(
                    id, attachment.network_id, name=spec.name, aliases=attachment.aliases, address=attachment.address
                )
        async with self.provider.locked() as network:
            await network.standalone.put(replace(network.standalone.by_id[id], name=spec.name))

    async def connect(self, id: str, spec: StandaloneSpec, endpoint: StandaloneEndpoint) -> StandaloneSpec:
        """Return the spec with this endpoint. A running container is connected at once."""
        requested = await self._resolve(validation.normalize(endpoint))
        sandbox = self._sandbox(id)
        changed = with_endpoint(spec, self.links_of(id, spec), requested, sandbox)
        if sandbox is not None:
            await self._connect(id, spec, requested)
        return changed

    async def disconnect(self, id: str, spec: StandaloneSpec, network_ref: str) -> StandaloneSpec:
        """Return the spec without this network, which may no longer exist. A running container is disconnected now."""
        links = self.links_of(id, spec)
        if (index := await self._index_of(network_ref, links)) is None:
            raise FailedPrecondition(
                f"container {spec.name} is not connected to network {network_ref}",
                remedy=f"`pyswarm network inspect {network_ref}` lists the connected containers.",
            )
        link = links[index]
        if (sandbox := self._sandbox(id)) is not None:
            if sandbox.network_mode not in ("", NONE):
                raise FailedPrecondition(
                    f"container cannot be disconnected from {sandbox.network_mode} network", remedy="Stop it first."
                )
            async with self.provider.locked() as network:
                sandbox = network.standalone.by_id[id]
                attachments = tuple(other for other in sandbox.attachments if other.network_id != link.network_id)
                is_on_bridge = sandbox.is_on_bridge and link.network_name != BRIDGE
                await network.standalone.put(
                    with_attachments(replace(sandbox, network_mode=""), attachments, is_on_bridge=is_on_bridge)
                )
            await self._after_disconnect(id, link.network_id, link.network_name)
        return replace(spec, endpoints=spec.endpoints[:index] + spec.endpoints[index + 1 :])

    async def forget_lost_networks(self, id: str, spec: StandaloneSpec) -> StandaloneSpec:
        """Return the spec without the networks that a running container lost when the node left its cluster."""
        sandbox = self._sandbox(id)
        if sandbox is None or sandbox.network_mode:
            return spec

        # A link has no network id if the network is neither a local one nor in the sandbox.
        with_links = zip(spec.endpoints, self.links_of(id, spec), strict=True)
        return replace(spec, endpoints=tuple(endpoint for endpoint, link in with_links if link.network_id))

    async def probe_socket(self, id: str) -> tuple[str, socket.socket]:
        """Return the address for a container's health probes, and a TCP socket that reaches it."""
        async with self.provider.locked() as network:
            return await probe_socket_of(namespace_owner(id, joinable_sandboxes(network)), network)

    # -- queries

    def links_of(self, id: str, spec: StandaloneSpec) -> tuple[AttachedNetwork, ...]:
        """Return a link for each endpoint; none for one that shares another's namespace."""
        network, sandbox = self.provider.current, self._sandbox(id)
        if (cached := self._links.get(id)) is not None and cached[0] is sandbox and cached[1] is spec:
            return cached[2]
        endpoints = (ep for ep in spec.endpoints if not ep.network.startswith(OF_CONTAINER))
        links = tuple(describe.link_of(id, e, self.catalogue.named(e.network), network) for e in endpoints)
        if sandbox is not None and network is not None and network.is_usable.is_set():
            self._links[id] = sandbox, spec, links
        return links

    def sources_of(self, id: str, spec: StandaloneSpec) -> tuple[object, ...]:
        """Return the inputs of `links_of` and `ports_of` besides the spec, as a cheap cache key."""
        network, local = self.provider.current, [self.catalogue.named(ep.network) for ep in spec.endpoints]
        if network is None or (sandbox := network.standalone.by_id.get(id)) is None:
            return (local,)
        return local, network, sandbox, network.is_usable.is_set()

    def ports_of(self, id: str) -> tuple[PortBinding, ...]:
        sandbox = self._sandbox(id)
        return sandbox.open_ports if sandbox is not None else ()

    def tasks(self) -> list[StandaloneContainer]:
        network = self.provider.current
        return describe.tasks_of(network) if network is not None and network.is_usable.is_set() else []

    def used_ids(self) -> set[str]:
        """Return the ids of the networks that standalone containers run on."""
        sandboxes = self.provider.current.standalone.by_id.values() if self.provider.current is not None else ()
        return {id for sandbox in sandboxes for id, _ in describe.networks_of(sandbox)}

    async def emit_event(self, action: str, network: Network, **extra: str) -> None:
        await self._emit(
            action, network.id, {"name": network.spec.name, "type": network.spec.driver or "overlay", **extra}
        )

    # -- steps

    def _sandbox(self, id: str) -> Sandbox | None:
        return self.provider.current.standalone.by_id.get(id) if self.provider.current is not None else None

    def _joining(self, id: str) -> AbstractContextManager[None]:
        return self.cluster.joining(id) if self.cluster is not None else nullcontext()

    async def _resolve(self, endpoint: StandaloneEndpoint) -> RequestedEndpoint:
        network = self.catalogue.named(endpoint.network)
        if network is None and self.cluster is not None:
            network = await self.cluster.find(endpoint.network)
        if (network := network or self.catalogue.find(endpoint.network)) is None:
            raise network_not_found(endpoint.network, is_in_cluster=self.cluster is not None)
        validation.check_link_local(endpoint, network)
        return RequestedEndpoint(endpoint, network, requested_address(network, endpoint) if network.subnets else "")

    async def _index_of(self, text: str, links: Sequence[AttachedNetwork]) -> int | None:
        """Return the index of the link on the network that `text` names, or None. Raises NotFound."""
        if (number := link_index(links, "", text)) is not None:
            return number
        if (network := self.catalogue.find(text)) is None:
            if (number := link_index(links, text, text)) is not None:
                return number
            # A stopped container's spec refers to a cluster network only by name.
            if self.cluster is None or (network := await self.cluster.find(text)) is None:
                raise network_not_found(text)
        return link_index(links, network.id, network.spec.name)

    async def _attach_at_start(self, id: str, spec: StandaloneSpec, endpoint: StandaloneEndpoint) -> RequestedEndpoint:
        try:
            requested = await self._resolve(endpoint)
        except NotFound as error:
            command = f"pyswarm network disconnect {endpoint.network} {spec.name}"
            remedy = f"Create the network again, or take the container off it: `{command}`."
            raise NotFound(error.message, remedy=remedy) from error
        return await self._attach_if_cluster(id, spec, requested)

    async def _attach_if_cluster(
        self, id: str, spec: StandaloneSpec, requested: RequestedEndpoint
    ) -> RequestedEndpoint:
        if is_standalone_id(requested.network.id):
            return requested
        if self.cluster is None:
            raise network_not_found(requested.endpoint.network)
        aliases = names_of(spec, requested.endpoint)
        address = await self.cluster.attach(
            id, requested.network.id, name=spec.name, aliases=aliases, address=requested.address
        )
        return requested._replace(address=address)

    async def _join_exclusive(self, id: str, spec: StandaloneSpec) -> JoinResult:
        text = spec.endpoints[0].network
        async with self.provider.locked() as network:
            if text.startswith(OF_CONTAINER):
                other = namespace_owner(text, joinable_sandboxes(network))
                await network.standalone.put(Sandbox(id, spec.name, network_mode=OF_CONTAINER + other.id))
                return replace(join_result_of(other, network), shares_with=other.id)
            created = await network.standalone.put(
                Sandbox(
                    id,
                    spec.name,
                    network_mode=text,
                    attach_options=AttachOptions(link=""),
                    metadata_access=metadata_access_of(spec),
                )
            )
        await self.emit_event("connect", (await self._resolve(spec.endpoints[0])).network, container=id)
        return join_result_of(created, network)

    async def _connect(self, id: str, spec: StandaloneSpec, requested: RequestedEndpoint) -> None:
        with self._joining(id):
            requested = await self._attach_if_cluster(id, spec, requested)
            async with self.provider.locked() as network:
                requested = with_address(requested, network, self.catalogue, self.stored_specs())
                await network.standalone.put(connected(network.standalone.by_id[id], spec, requested))
        await self.emit_event("connect", requested.network, container=id)

    async def _after_disconnect(self, id: str, network_id: str, name: str) -> None:
        if not is_standalone_id(network_id) and self.cluster is not None:
            await self.cluster.release(id, network_id)
        network = self.catalogue.named(network_id) or Network(network_id, spec=NetworkSpec(name))
        await self.emit_event("disconnect", network, container=id)
