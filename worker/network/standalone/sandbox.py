"""The network sandbox of a running standalone container, and the view updates that follow from it (pure)."""

from collections.abc import Iterable, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.model.network_views import Endpoint, NetworkSettings, NetworkViewUpdate, Share
from pyswarm.proto.model.networks import MetadataAccess, NetworkTrouble
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.worker.network.host.ipam import address6_of
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.host.plan import IPV4, Family
from pyswarm.worker.network.model.container_links import free_link
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import Views


class BridgeOptions(Struct, frozen=True, omit_defaults=True):
    """A local network's extra options. Without `has_icc`, its containers cannot reach each other."""

    name: str = ""
    gateway6: str = ""
    has_icc: bool = True
    has_masquerade: bool = True

    def gateway6_of(self, network: NetworkSettings) -> str:
        return self.gateway6 or _derived_ipv6(network.gateway, network)


class LinkOptions(Struct, frozen=True, omit_defaults=True):
    """The options of one container interface. The keys of `sysctls` are like "net.ipv4.conf.IFNAME.log_martians"."""

    link_local: tuple[str, ...] = ()
    sysctls: tuple[tuple[str, str], ...] = ()


class SandboxAttachment(Struct, frozen=True, omit_defaults=True):
    """An attachment to a local or cluster network. `links` are (alias, name), for this container only.

    `address6` is set only if the IPv6 address does not follow from `address`.
    """

    network_id: str
    network: NetworkSettings
    address: str
    link: str
    hardware_address: str = ""
    aliases: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    address6: str = ""
    bridge: BridgeOptions = BridgeOptions()
    options: LinkOptions = LinkOptions()

    @property
    def is_node_local(self) -> bool:
        return is_standalone_id(self.network_id)

    @property
    def ipv6_address(self) -> str:
        """Empty on a network without IPv6."""
        return self.address6 or _derived_ipv6(self.address, self.network)

    @property
    def gateway6(self) -> str:
        return self.bridge.gateway6_of(self.network)


class Sandbox(Struct, frozen=True, omit_defaults=True):
    """The network state of a running standalone container. It is stored in a file, so the JSON keys are fixed.

    `network_mode` is "host" or "container:ID" if the container has no namespace of its own, "none" if it has no links,
    and "" otherwise. A container that was disconnected from its last network has no links either, and its `ports` stay
    reserved but closed. `attach_options`, `address`, `gateway` and `link_options` describe the link to the default
    bridge, which a container on local networks does not need.
    """

    id: str
    name: str
    network_mode: str = field(default="", name="alone_on")
    attach_options: AttachOptions = field(default=AttachOptions(), name="joining")
    is_on_bridge: bool = False
    address: str = ""
    gateway: str = ""
    attachments: tuple[SandboxAttachment, ...] = field(default=(), name="seats")
    ports: tuple[PortBinding, ...] = ()
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    has_embedded_dns: bool = field(default=False, name="has_names")
    link_options: LinkOptions = LinkOptions()
    loopback6_ports: tuple[PortBinding, ...] = ()
    """The `ports` that were published without an address, and are served at ::1 too."""
    metadata_access: MetadataAccess = MetadataAccess.KEPT

    @property
    def bridge_addresses(self) -> tuple[str, ...]:
        """Its addresses on the default bridge and on local networks."""
        addresses = [self.address, self.address and address6_of(self.address)]
        for attachment in self.attachments:
            if attachment.is_node_local:
                addresses += [attachment.address, attachment.ipv6_address]
        return tuple(filter(None, addresses))

    @property
    def open_ports(self) -> tuple[PortBinding, ...]:
        return self.ports if self.attach_options.link or self.attachments else ()


def with_attachments(sandbox: Sandbox, attachments: tuple[SandboxAttachment, ...], *, is_on_bridge: bool) -> Sandbox:
    """Return the sandbox on these networks, with the matching link to the default bridge and isolation settings."""
    options = sandbox.attach_options
    if is_on_bridge or _needs_gateway_link(sandbox, attachments):
        if not options.link:
            has_ipv6 = options.has_ipv6 or any(link.network.subnet6 for link in attachments if not link.is_node_local)
            options = AttachOptions(link=free_link([attachment.link for attachment in attachments]), has_ipv6=has_ipv6)
        allows_egress = is_on_bridge or any(not attachment.network.is_internal for attachment in attachments)
        options = replace(options, blocks_icc=not is_on_bridge, allows_egress=allows_egress)
    else:
        options = AttachOptions(link="")
    link_options = sandbox.link_options if is_on_bridge else LinkOptions()
    return replace(
        sandbox, attachments=attachments, is_on_bridge=is_on_bridge, attach_options=options, link_options=link_options
    )


def _needs_gateway_link(sandbox: Sandbox, attachments: Sequence[SandboxAttachment]) -> bool:
    """Whether a container that is not on `bridge` still uses the default bridge for outbound traffic."""
    has_link = bool(sandbox.attach_options.link)
    if all(link.is_node_local for link in attachments):
        return False
    return has_link or not any(link.is_node_local and not link.network.is_internal for link in attachments)


def default_route_of(sandbox: Sandbox, family: Family) -> SandboxAttachment | None:
    """Return the local network that has a family's default route: the first, preferring one that is not internal.

    None if the link to the default bridge has it, or no link does.
    """
    if sandbox.attach_options.link and (family == IPV4 or sandbox.attach_options.has_ipv6):
        return None
    candidates = (
        link for link in sandbox.attachments if link.is_node_local and (family == IPV4 or link.network.subnet6)
    )
    return min(candidates, key=lambda link: link.network.is_internal, default=None)


def port_target_of(sandbox: Sandbox, family: Family) -> str:
    """Return the container's address to which published ports lead, "" if it has none of that family."""
    if (attachment := default_route_of(sandbox, family)) is not None:
        return attachment.address if family == IPV4 else attachment.ipv6_address
    if family == IPV4:
        return sandbox.address
    return address6_of(sandbox.address) if sandbox.address and sandbox.attach_options.has_ipv6 else ""


def _derived_ipv6(address: str, network: NetworkSettings) -> str:
    return network.subnet6 and derive_ipv6(address, subnet=network.subnet, subnet6=network.subnet6)


def join_update(sandboxes: Iterable[Sandbox], views: Views) -> NetworkUpdate:
    """Return the update that adds containers to the views of local networks; a network appears with its first one."""
    updates, added = [], set[str]()
    for sandbox in sandboxes:
        for attachment in sandbox.attachments:
            if attachment.is_node_local:
                is_new = attachment.network_id not in views.networks and attachment.network_id not in added
                added.add(attachment.network_id)
                endpoint = Endpoint(
                    attachment.address,
                    container_id=sandbox.id,
                    name=sandbox.name,
                    aliases=attachment.aliases,
                    is_serving=True,
                    address6=attachment.address6,
                )
                updates.append(
                    NetworkViewUpdate(attachment.network_id, attachment.network if is_new else None, (endpoint,))
                )
    return NetworkUpdate(networks=tuple(updates))


def leave_update(attachments: Iterable[SandboxAttachment], views: Views) -> NetworkUpdate:
    """Return the update that removes one container's attachments from the views, and any unused network."""
    leaving = [
        (attachment, len(view.endpoints))
        for attachment in attachments
        if attachment.is_node_local
        and (view := views.networks.get(attachment.network_id))
        and attachment.address in view.endpoints
    ]
    return NetworkUpdate(
        networks=tuple(
            NetworkViewUpdate(a.network_id, gone_endpoints=(a.address,)) for a, count in leaving if count > 1
        ),
        gone_networks=tuple(attachment.network_id for attachment, count in leaving if count == 1),
    )


def shadowed_port_problems(sandboxes: Iterable[Sandbox], shares: Iterable[Share]) -> tuple[NetworkTrouble, ...]:
    """Report services' published ports that are shadowed by a standalone container on this node, which has priority."""
    owners = {(port.host_port, port.protocol): sandbox.name for sandbox in sandboxes for port in sandbox.open_ports}
    served = ((share.port, share.protocol.partition("@")[0]) for share in shares)
    shadowed = sorted(owners.keys() & served) if owners else []
    if not shadowed:
        return ()
    (number, protocol), name = shadowed[0], owners[shadowed[0]]
    more = f" (and {len(shadowed) - 1} more)" if len(shadowed) > 1 else ""
    message = f"port {number}/{protocol}{more} of a service is shadowed on this node by container {name}"
    return (NetworkTrouble(message, f"Stop container {name} there, or publish another port."),)
