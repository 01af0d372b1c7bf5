"""Create, update and remove the network sandbox of a standalone container. The caller serializes its calls."""

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec import DecodeError, json
from msgspec.structs import replace

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import list_matching
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.networks import NONE, NetworkTrouble
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.dns.controller import DnsController
from pyswarm.worker.network.host.plan import FAMILIES
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import Views
from pyswarm.worker.network.node.connected import dns_source_address, host_dns_servers
from pyswarm.worker.network.node.host_network import NodeNetwork
from pyswarm.worker.network.node.hostname_ports import redirect_ports_to, stop_redirecting
from pyswarm.worker.network.node.view_sync import ViewSync
from pyswarm.worker.network.overlay.overlay import Overlay
from pyswarm.worker.network.standalone.access_rules import ContainerAccess, access_of, proxied_ports
from pyswarm.worker.network.standalone.link_options import apply_link_options
from pyswarm.worker.network.standalone.port_proxy import PortProxy
from pyswarm.worker.network.standalone.sandbox import (
    LinkOptions,
    Sandbox,
    SandboxAttachment,
    join_update,
    leave_update,
    port_target_of,
    shadowed_port_problems,
    with_attachments,
)

log = get_logger(__name__)


class StandaloneSandboxes:
    """Manages the sandboxes. `by_id` maps container ids to sandboxes, starting with the previous worker's."""

    def __init__(
        self, paths: NodePaths, host: NodeNetwork, overlay: Overlay, dns: DnsController, view_sync: ViewSync
    ) -> None:
        self._files = SandboxFiles(paths)
        self._host = host
        self._overlay = overlay
        self._dns = dns
        self._view_sync = view_sync
        self.proxy = PortProxy()
        self.by_id: dict[str, Sandbox] = {}
        for id, sandbox in self._files.read().items():
            if _has_namespace(sandbox) and not namespaces.is_pinned(host.namespace_of(id)):
                self._files.remove(id)  # the machine has rebooted since
            else:
                self.by_id[id] = sandbox

    def with_namespace(self) -> Mapping[str, Sandbox]:
        """Return the sandboxes that have a namespace of their own."""
        return {id: sandbox for id, sandbox in self.by_id.items() if _has_namespace(sandbox)}

    def local_networks(self) -> NetworkUpdate:
        """Return the update that adds the containers' local networks to empty views."""
        return join_update(self.by_id.values(), Views())

    def problems(self) -> tuple[NetworkTrouble, ...]:
        return shadowed_port_problems(self.by_id.values(), self._view_sync.views.mesh.shares.values())

    async def repair(self) -> None:
        """Remove overlay links that the last worker did not record, and recreate those that were deleted since.

        Also listen again on the ports that are relayed.
        """
        attached = await self._overlay.attached_networks()
        for id in filter(is_standalone_id, sorted({*attached, *self.by_id})):
            recorded = self.by_id[id].attachments if id in self.by_id else ()
            attachments = [attachment for attachment in recorded if not attachment.is_node_local]
            for network_id in set(attached.get(id, ())) - {attachment.network_id for attachment in attachments}:
                await self._overlay.detach(id, network_id=network_id)
            for attachment in attachments:
                if attachment.network_id not in attached.get(id, ()):
                    try:
                        await self._attach(id, attachment)
                    except (SwarmError, OSError) as error:  # one container must not keep the worker from starting
                        log.warning("failed to recreate a container's veth", container=id, reason=str(error))
        for id, sandbox in self.with_namespace().items():
            try:
                await self.proxy.put(id, proxied_ports(sandbox))
            except SwarmError as error:
                log.warning("failed to reopen a container's port for IPv6", container=id, reason=error.message)

    async def put(self, desired: Sandbox) -> Sandbox:
        """Apply a container's desired sandbox, and return it with its address. A failure rolls it back."""
        previous = self.by_id.get(desired.id)
        try:
            applied = await self._apply(previous, desired) if _has_namespace(desired) else desired
            self._files.write(applied)
        except BaseException:
            if previous is None:
                await self._clear(desired)
            elif _has_namespace(previous):
                await self._roll_back(desired, previous)
            raise
        self.by_id[applied.id] = applied
        return applied

    async def remove(self, id: str) -> None:
        """Remove a container's sandbox. Does nothing if it has none."""
        if (sandbox := self.by_id.get(id)) is not None:
            await self._clear(sandbox)
            self._files.remove(id)
            del self.by_id[id]

    async def leave_cluster(self) -> None:
        """Take all containers off the cluster's networks."""
        for sandbox in list(self.by_id.values()):
            attachments = tuple(attachment for attachment in sandbox.attachments if attachment.is_node_local)
            if attachments != sandbox.attachments:
                await self.put(with_attachments(sandbox, attachments, is_on_bridge=sandbox.is_on_bridge))

    async def _roll_back(self, desired: Sandbox, previous: Sandbox) -> None:
        restored = self.by_id[previous.id] = await self._apply(desired, previous)
        if restored != previous:  # a recreated link may have a different address
            self._files.write(restored)

    async def _apply(self, previous: Sandbox | None, desired: Sandbox) -> Sandbox:
        id, old_attachments = desired.id, previous.attachments if previous is not None else ()
        removed = [attachment for attachment in old_attachments if attachment not in desired.attachments]
        added = [attachment for attachment in desired.attachments if attachment not in old_attachments]
        is_relinked = previous is not None and previous.attach_options.link != desired.attach_options.link
        if is_relinked or (previous is not None and _loses_port_target(previous, removed)):
            await self._close_ports(id)  # before its address is free for another container
        # Removals come first: a new link to the default bridge may need an interface name and the default route.
        if any(attachment.is_node_local for attachment in old_attachments):
            await self._host.set_bridge_ports(desired, adds_links=False)
        for attachment in removed:
            if not attachment.is_node_local:
                await self._overlay.detach(id, network_id=attachment.network_id)
        attached = await self._host.attach(id, desired.attach_options)
        applied = replace(desired, address=attached.address, gateway=attached.gateway)
        await self._host.set_metadata_access(id, applied.metadata_access, applied.bridge_addresses)
        if applied.link_options != (previous.link_options if previous is not None else LinkOptions()):
            await asyncio.to_thread(
                apply_link_options, attached.namespace, applied.attach_options.link, applied.link_options
            )
        if old_attachments or applied.attachments:
            await self._view_sync.apply(leave_update(removed, self._view_sync.views))
            await self._view_sync.apply(join_update([applied], self._view_sync.views))
        if any(attachment.is_node_local for attachment in applied.attachments):
            await self._host.set_bridge_ports(applied, adds_links=True)
        for attachment in added:
            if not attachment.is_node_local:
                await self._attach(id, attachment)
        if removed or added or is_relinked:
            dns_source = await asyncio.to_thread(_finish_links, applied, attached.namespace, is_relinked=is_relinked)
            await self._set_up_dns(applied, attached.namespace, dns_source)
        if applied.ports:
            await self._host.set_access(id, access_of(applied))
            await self.proxy.put(id, proxied_ports(applied))
        return applied

    async def _close_ports(self, id: str) -> None:
        await self.proxy.put(id, ())
        await self._host.set_access(id, ContainerAccess())

    async def _attach(self, id: str, attachment: SandboxAttachment) -> None:
        await self._overlay.attach(
            id,
            self._host.namespace_of(id),
            network_id=attachment.network_id,
            address=attachment.address,
            link=attachment.link,
            hardware_address=attachment.hardware_address,
        )
        if attachment.options != LinkOptions():
            await asyncio.to_thread(
                apply_link_options, self._host.namespace_of(id), attachment.link, attachment.options
            )

    async def _set_up_dns(self, sandbox: Sandbox, namespace: Path, dns_source: str) -> None:
        if not sandbox.attachments:
            await self._dns.unregister_client(sandbox.id)
            return
        nameservers = sandbox.dns_servers or (sandbox.gateway or self._host.gateway, *host_dns_servers())
        await self._dns.register_client(
            sandbox.id,
            namespace,
            address=dns_source,
            dns_servers=sandbox.dns_servers,
            dns_search=sandbox.dns_search,
            redirects=None if sandbox.has_embedded_dns else nameservers,
            links=[link for attachment in sandbox.attachments for link in attachment.links],
        )

    async def _clear(self, sandbox: Sandbox) -> None:
        if sandbox.ports:
            await self._close_ports(sandbox.id)
        if sandbox.attachments:
            await self._dns.unregister_client(sandbox.id)
            await self._overlay.detach(sandbox.id)
            if any(attachment.is_node_local for attachment in sandbox.attachments):
                await self._host.remove_bridge_ports(sandbox.id)
            await self._view_sync.apply(leave_update(sandbox.attachments, self._view_sync.views))
        if _has_namespace(sandbox):
            await self._host.detach(sandbox.id)


def _has_namespace(sandbox: Sandbox) -> bool:
    return sandbox.network_mode in ("", NONE)


def _loses_port_target(sandbox: Sandbox, removed: Collection[SandboxAttachment]) -> bool:
    targets = {port_target_of(sandbox, family) for family in FAMILIES} - {""} if sandbox.ports else set()
    return any(link.address in targets or link.ipv6_address in targets for link in removed)


def _finish_links(sandbox: Sandbox, namespace: Path, *, is_relinked: bool) -> str:
    """Redirect the ports that arrive from the default bridge to the container's first address.

    Return the source address of its DNS queries, "" if it is on no network with DNS.
    """
    if sandbox.has_embedded_dns and sandbox.attach_options.link:
        first = sandbox.attachments[0].address if sandbox.attachments else sandbox.address
        redirect_ports_to(first, namespace=namespace, link=sandbox.attach_options.link, link_address=sandbox.address)
    elif sandbox.has_embedded_dns and is_relinked:
        stop_redirecting(namespace)
    return namespaces.visit(namespace, dns_source_address) if sandbox.attachments else ""


class SandboxFiles:
    """One file per `Sandbox`, read after a worker restart. Never synced, because a reboot ends all containers."""

    def __init__(self, paths: NodePaths) -> None:
        self._directory = paths.own_networks

    def read(self) -> dict[str, Sandbox]:
        """Return the sandboxes by id. A damaged file is logged and removed."""
        sandboxes = {}
        for file in sorted(list_matching(self._directory, "*.json")):
            try:
                sandboxes[file.stem] = json.decode(file.read_bytes(), type=Sandbox)
            except DecodeError as error:
                log.warning("removing a container's damaged network sandbox file", file=file, error=error)
                file.unlink()
        return sandboxes

    def write(self, sandbox: Sandbox) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        atomic_write(self._file(sandbox.id), json.encode(sandbox), sync=Sync.NONE)

    def remove(self, id: str) -> None:
        self._file(id).unlink(missing_ok=True)

    def _file(self, id: str) -> Path:
        return self._directory / f"{id}.json"
