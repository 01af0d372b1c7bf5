"""Plan a standalone container's network attachments, its link to the host, and its names in /etc/hosts (pure).

Links are numbered in the order of the endpoints, unless an endpoint sets an interface name. Whether it also gets a
link to the default bridge is decided in worker/network/standalone/sandbox.py. Without a network it has no link.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.specs.metadata_access import labelled_access
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import BRIDGE, MTU_OPTION, MetadataAccess
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.standalone import AttachedNetwork, StandaloneEndpoint, StandaloneSpec
from pyswarm.worker.network.host.joining import AttachOptions
from pyswarm.worker.network.model.container_links import free_link
from pyswarm.worker.network.standalone.sandbox import (
    BridgeOptions,
    LinkOptions,
    Sandbox,
    SandboxAttachment,
    with_attachments,
)
from pyswarm.worker.standalone.networks.driver_options import bridge_options_of, interface_name_of, link_options_of
from pyswarm.worker.standalone.networks.validation import (
    check_combination,
    check_interface_names,
    check_on_built_in,
    is_exclusive_mode,
    links_of,
)


class RequestedEndpoint(NamedTuple):
    """An endpoint with its network. `address` comes from the managers, or is allocated later on this node.

    `address6` is set only if the IPv6 address does not follow from `address`.
    """

    endpoint: StandaloneEndpoint
    network: Network
    address: str = ""
    address6: str = ""

    @property
    def is_bridge(self) -> bool:
        return self.network.spec.name == BRIDGE


class LinkedContainer(NamedTuple):
    """A linked container, which the linking one knows as `alias`."""

    alias: str
    id: str
    name: str
    address: str

    @property
    def hosts(self) -> list[str]:
        """In the form "name:address"."""
        return [f"{name}:{self.address}" for name in dict.fromkeys((self.alias, self.id[:12], self.name))]


def settings_of(network: Network) -> NetworkSettings:
    spec, subnets = network.spec, network.subnets
    mtu = spec.options.get(MTU_OPTION, "")
    return NetworkSettings(
        name=spec.name,
        subnet=subnets[0].subnet,
        gateway=subnets[0].gateway,
        subnet6=subnets[1].subnet if len(subnets) > 1 else "",
        mtu=int(mtu) if mtu.isdecimal() else 0,
        is_internal=spec.internal,
        is_local=spec.driver == BRIDGE,
    )


def names_of(spec: StandaloneSpec, endpoint: StandaloneEndpoint) -> tuple[str, ...]:
    """Return a container's aliases on a network, besides its name and its id."""
    return tuple(dict.fromkeys(filter(None, (*endpoint.aliases, spec.container_spec.hostname))))


def attachment_of(spec: StandaloneSpec, requested: RequestedEndpoint, link: str) -> SandboxAttachment:
    endpoint, network = requested.endpoint, requested.network
    aliases, links = names_of(spec, endpoint), links_of(endpoint)
    return SandboxAttachment(
        network.id,
        settings_of(network),
        requested.address,
        link,
        endpoint.hardware_address,
        aliases,
        links,
        address6=requested.address6,
        bridge=bridge_options_of(network) if is_standalone_id(network.id) else BridgeOptions(),
        options=link_options_of(endpoint),
    )


def at_start(id: str, spec: StandaloneSpec, requested: Sequence[RequestedEndpoint]) -> Sandbox:
    """Return the sandbox of a container that starts on these networks. Its ports are allocated later."""
    links = [interface_name_of(request.endpoint) for request in requested]
    for number, link in enumerate(links):
        links[number] = link or free_link(links)
    with_links = list(zip(requested, links, strict=True))
    attachments = tuple(attachment_of(spec, request, link) for request, link in with_links if not request.is_bridge)
    options, link_options = AttachOptions(link=""), LinkOptions()
    for request, link in with_links:
        if request.is_bridge:
            has_ipv6 = any(attachment.network.subnet6 for attachment in attachments if not attachment.is_node_local)
            options = AttachOptions(link=link, has_ipv6=has_ipv6, hardware_address=request.endpoint.hardware_address)
            link_options = link_options_of(request.endpoint)
    container_spec = spec.container_spec
    sandbox = Sandbox(
        id,
        spec.name,
        attach_options=options,
        dns_servers=container_spec.dns_servers,
        dns_search=container_spec.dns_search,
        has_embedded_dns=bool(attachments),
        link_options=link_options,
        metadata_access=metadata_access_of(spec),
    )
    return with_attachments(sandbox, attachments, is_on_bridge=bool(options.link))


def metadata_access_of(spec: StandaloneSpec) -> MetadataAccess:
    return labelled_access(spec.container_spec.labels) or MetadataAccess.DENIED


def connected(sandbox: Sandbox, spec: StandaloneSpec, requested: RequestedEndpoint) -> Sandbox:
    """Return the sandbox with one more endpoint. Raises AlreadyExists if the requested interface name is taken."""
    used = [sandbox.attach_options.link, *(attachment.link for attachment in sandbox.attachments)]
    if (link := interface_name_of(requested.endpoint) or free_link(used)) in used:
        raise AlreadyExists(f"container {spec.name} already has an interface {link}", remedy="Choose another name.")
    if requested.is_bridge:
        return with_attachments(sandbox, sandbox.attachments, is_on_bridge=True)
    attachments = (*sandbox.attachments, attachment_of(spec, requested, link))
    return with_attachments(sandbox, attachments, is_on_bridge=sandbox.is_on_bridge)


def find_running(text: str, sandboxes: Iterable[Sandbox]) -> Sandbox | None:
    """Return the container with this name or id, or the only one with this id prefix."""
    matches = [
        sandbox for sandbox in sandboxes if sandbox.name == text.removeprefix("/") or sandbox.id.startswith(text)
    ]
    exact = [sandbox for sandbox in matches if text.removeprefix("/") in (sandbox.name, sandbox.id)]
    return exact[0] if exact else matches[0] if len(matches) == 1 else None


def linked_by(endpoint: StandaloneEndpoint, sandboxes: Iterable[Sandbox]) -> Iterator[LinkedContainer]:
    """Yield the targets of the `--link`s of an endpoint on `bridge`. Raises NotFound, FailedPrecondition."""
    links = links_of(endpoint)
    by_key = {key: sandbox for sandbox in (sandboxes if links else ()) for key in (sandbox.name, sandbox.id)}
    for alias, name in links:
        if (other := by_key.get(name) or find_running(name, sandboxes)) is None:
            raise NotFound(f"Cannot link to a non running container: /{name}", remedy="Start that container first.")
        if not other.is_on_bridge:
            raise FailedPrecondition(
                f"Cannot link to /{name}, as it does not belong to the default network",
                remedy="Connect both to a user-defined network, where they resolve each other by name.",
            )
        yield LinkedContainer(alias, other.id, other.name, other.address)


def link_index(links: Sequence[AttachedNetwork], network_id: str, name: str) -> int | None:
    """Return the index of the container's link on the network with this name or id prefix."""
    by_name = (number for number, link in enumerate(links) if link.network_name == name)
    by_id = (number for number, link in enumerate(links) if network_id and link.network_id.startswith(network_id))
    return next(by_name, next(by_id, None))


def with_endpoint(
    spec: StandaloneSpec, links: Sequence[AttachedNetwork], requested: RequestedEndpoint, sandbox: Sandbox | None
) -> StandaloneSpec:
    """Return the spec after `network connect`, or raise. The container has a `sandbox` while it runs.

    A stopped container may be on the network already. Settings in the request then replace those that it has.
    """
    name = requested.network.spec.name
    endpoint, endpoints = replace(requested.endpoint, network=name), list(spec.endpoints)
    index = link_index(links, requested.network.id, name)
    if index is None:
        endpoints.append(endpoint)
    elif sandbox is not None:
        raise _already_connected_error(spec.name, requested.network)
    elif endpoint != StandaloneEndpoint(name):
        endpoints[index] = endpoint

    check_on_built_in(endpoint, name)
    check_combination([endpoint.network for endpoint in endpoints])
    check_interface_names(endpoints)
    if sandbox is not None:
        _check_connectable_while_running(sandbox, requested)
    return replace(spec, endpoints=tuple(endpoints))


def _already_connected_error(container_name: str, network: Network) -> AlreadyExists:
    if is_standalone_id(network.id):
        message = f"endpoint with name {container_name} already exists in network {network.spec.name}"
    else:
        message = f"{container_name} is already attached to network {network.spec.name}"
    return AlreadyExists(message, remedy="Disconnect it first.")


def _check_connectable_while_running(sandbox: Sandbox, requested: RequestedEndpoint) -> None:
    name = requested.network.spec.name
    if sandbox.network_mode or is_exclusive_mode(name):
        raise FailedPrecondition(
            f"a running container cannot be moved to or from network {sandbox.network_mode or name}",
            remedy="Stop it first.",
        )
    if requested.is_bridge and requested.endpoint != StandaloneEndpoint(requested.endpoint.network):
        raise InvalidArgument(
            "links, a mac-address, link-local addresses and driver options on network bridge are not supported for a "
            "running container",
            remedy="Stop it first.",
        )
