"""Keep /etc/hosts and /etc/resolv.conf of running standalone containers in line with their networks and links.

The worker decides the names and DNS servers; the runtime owns the files and writes them.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from pyswarm.common.log import get_logger
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.network.standalone.sandbox import Sandbox
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.standalone.config import hosts_of, network_owner
from pyswarm.worker.standalone.networks.attachments import LinkedContainer
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.networks.starting import JoinResult, join_result_of
from pyswarm.worker.standalone.networks.validation import links_of
from pyswarm.worker.standalone.table import Entry, Table

log = get_logger(__name__)

UPDATE_SECONDS = 10.0


class NameResolution:
    """Needs no container's lock, so that two containers that link to each other cannot deadlock."""

    def __init__(self, table: Table, runtime: RuntimeClient, networks: StandaloneNetworks) -> None:
        self._table, self._runtime, self._networks = table, runtime, networks
        self._sending = asyncio.Lock()
        self._sent: dict[str, pb.UpdateContainerNetworkRequest] = {}
        self._sources: dict[str, tuple[Sandbox | None, StandaloneSpec]] = {}
        """The sandbox and spec that `at_start` used. Unless a container has links, its names depend only on these."""
        self._link_targets: dict[str, dict[str, str]] = {}
        """For each container with links, the id that each name resolved to, since a target may be renamed."""

    def at_start(self, entry: Entry, joined: JoinResult) -> pb.UpdateContainerNetworkRequest:
        """Return the names and DNS servers of a container that has just joined its networks."""
        request = self._sent[entry.id] = self._request(entry, joined)
        if (network := self._networks.provider.current) is not None:
            self._sources[entry.id] = network.standalone.by_id.get(entry.id), entry.spec
        return request

    def forget(self, entry: Entry) -> None:
        self._sent.pop(entry.id, None)
        self._sources.pop(entry.id, None)
        self._link_targets.pop(entry.id, None)

    async def update_linking_containers(self) -> None:
        """Update the containers that have links, after any container got or lost an address."""
        for entry in filter(None, map(self._table.by_id.get, list(self._link_targets))):
            await self.update(entry)

    async def update(self, entry: Entry) -> None:
        """Update a running container's files if they are out of date.

        A failure is only logged, and the next call retries, so that it never prevents a container from stopping or
        starting.
        """
        if self._pending_request(entry) is None:
            return
        async with self._sending:
            if (request := self._pending_request(entry)) is None:
                return
            self._sent[entry.id] = request
            try:
                await self._runtime.stub.UpdateContainerNetwork(request, timeout=UPDATE_SECONDS)
            except SwarmError as error:
                self._sent.pop(entry.id, None)
                log.warning(
                    "failed to update /etc/hosts and /etc/resolv.conf", container=entry.id, reason=error.message
                )

    def _pending_request(self, entry: Entry) -> pb.UpdateContainerNetworkRequest | None:
        network = self._networks.provider.current
        if (
            network is None
            or not network.is_usable.is_set()
            or not entry.observed.is_running
            or network_owner(entry.spec)
        ):
            return None
        if (sandbox := network.standalone.by_id.get(entry.id)) is None:
            return None
        if self._sources.get(entry.id) == (sandbox, entry.spec) and entry.id not in self._link_targets:
            return None
        self._sources.pop(entry.id, None)
        request = self._request(entry, join_result_of(sandbox, network))
        return None if request == self._sent.get(entry.id) else request

    def _request(self, entry: Entry, joined: JoinResult) -> pb.UpdateContainerNetworkRequest:
        spec = entry.spec
        if network_owner(spec):
            addresses, has_embedded_dns = [joined.address], joined.has_embedded_dns
        else:
            links = [link for link in self._networks.links_of(entry.id, spec) if link.address]
            # Programs bind to the first address of their hostname, and published ports lead to `joined.address`.
            addresses = sorted((link.address.partition("/")[0] for link in links), key=joined.address.__ne__)
            has_embedded_dns = any(link.network_name not in BUILT_IN for link in links)
        first, *others = addresses or [""]
        hosts = hosts_of(spec, entry.record.hostname, address=first, gateway=joined.gateway, other_addresses=others)
        return pb.UpdateContainerNetworkRequest(
            id=entry.id,
            # The node's DNS server forwards unknown names to the container's own DNS servers.
            dns_servers=(EMBEDDED_DNS_ADDRESS,) if has_embedded_dns else spec.container_spec.dns_servers,
            extra_hosts=(*hosts, *(line for link in self._running_link_targets(entry) for line in link.hosts)),
            machines_resolver=joined.gateway,
        )

    def _running_link_targets(self, entry: Entry) -> Iterator[LinkedContainer]:
        """A target that is not running has no entry, because its address may be given to another container."""
        for alias, name in (link for ep in entry.spec.endpoints if ep.network == BRIDGE for link in links_of(ep)):
            ids = self._link_targets.setdefault(entry.id, {})
            if ids.get(name) not in self._table.by_id:
                with suppress(NotFound, InvalidArgument):  # it was removed, or its id prefix has become ambiguous
                    ids[name] = self._table.find(name).id
            if (target := self._table.by_id.get(ids.get(name, ""))) is not None:
                for link in self._networks.links_of(target.id, target.spec):
                    if link.network_name == BRIDGE and link.address:
                        yield LinkedContainer(alias, target.id, target.spec.name, link.address.partition("/")[0])
