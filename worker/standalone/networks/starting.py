"""Allocate what a starting container gets under the network lock: addresses, ports, or a shared namespace."""

import asyncio
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.values.network_address import derive_ipv6
from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.network_views import Endpoint
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.spec import split_bound_protocol
from pyswarm.proto.model.standalone import PortBinding, StandaloneSpec
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.sysctls import has_ipv6 as host_has_ipv6
from pyswarm.worker.network.host.listeners import bind_error
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.network.standalone.sandbox import Sandbox
from pyswarm.worker.standalone.networks import ports
from pyswarm.worker.standalone.networks.addresses import address6_on, address_on, reserved_addresses
from pyswarm.worker.standalone.networks.attachments import LinkedContainer, RequestedEndpoint, find_running
from pyswarm.worker.standalone.networks.catalogue import Catalogue
from pyswarm.worker.standalone.networks.driver_options import BINDING_OPTION
from pyswarm.worker.standalone.networks.validation import OF_CONTAINER

_LOOPBACK = "127.0.0.1"


class JoinResult(Struct, frozen=True):
    """Like `networks.JoinedNetwork`. `shares_with` is the container named by "container:X"."""

    namespace: str
    address: str = ""
    gateway: str = ""
    has_embedded_dns: bool = False
    linked: tuple[LinkedContainer, ...] = ()
    shares_with: str = ""


def join_result_of(sandbox: Sandbox, network: Networks, *, linked: tuple[LinkedContainer, ...] = ()) -> JoinResult:
    if sandbox.network_mode == HOST:
        return JoinResult(HOST, gateway=_LOOPBACK)
    address = sandbox.attachments[0].address if sandbox.attachments and sandbox.has_embedded_dns else sandbox.address
    # A container that starts on no network needs the gateway in its resolv.conf and hosts once it is connected.
    gateway = sandbox.gateway or ("" if sandbox.network_mode else network.host.gateway)
    return JoinResult(str(network.host.namespace_of(sandbox.id)), address, gateway, sandbox.has_embedded_dns, linked)


async def probe_socket_of(sandbox: Sandbox, network: Networks) -> tuple[str, socket.socket]:
    """Return a container's first address, and a TCP socket in its namespace."""
    namespace = join_result_of(sandbox, network).namespace
    if namespace == HOST:
        return _LOOPBACK, socket.socket()
    sock = await asyncio.to_thread(namespaces.within, Path(namespace), socket.socket)
    return sandbox.attachments[0].address if sandbox.attachments else sandbox.address or _LOOPBACK, sock


def with_address(
    request: RequestedEndpoint, network: Networks, catalogue: Catalogue, specs: Iterable[StandaloneSpec]
) -> RequestedEndpoint:
    """Return an endpoint with addresses on a network of this node. Raises NotFound, or like `address_on`.

    An address that one of `specs` requests is only assigned if this endpoint requests it too.
    """
    if request.is_bridge or not is_standalone_id(request.network.id):
        return request
    if catalogue.named(request.network.id) is None:
        raise network_not_found(request.endpoint.network)
    view = network.views.networks.get(request.network.id)
    endpoints: Mapping[str, Endpoint] = view.endpoints if view else {}
    reserved = reserved_addresses(request.network, specs)
    address = address_on(request.network, request.endpoint, endpoints, reserved)
    used6 = {
        ep.address6 or derive_ipv6(ep.address, subnet=request.network.subnets[0].subnet, subnet6=subnet6.subnet)
        for subnet6 in request.network.subnets[1:]
        for ep in endpoints.values()
    }
    return request._replace(
        address=address, address6=address6_on(request.network, request.endpoint, address, used6, reserved)
    )


def network_not_found(text: str, *, is_in_cluster: bool = False) -> NotFound:
    """Managers report a network that is not attachable as missing, so the message mentions both causes."""
    qualifier = ", or it is not manually attachable" if is_in_cluster else ""
    return NotFound(f"network {text} not found{qualifier}", remedy="`pyswarm network ls` lists the networks.")


def namespace_owner(text: str, sandboxes: Iterable[Sandbox]) -> Sandbox:
    """Return the container whose namespace "container:NAME" means. Raises FailedPrecondition."""
    name = text.removeprefix(OF_CONTAINER)
    other = find_running(name, sandboxes)
    if other is not None and other.network_mode.startswith(OF_CONTAINER):
        other = find_running(other.network_mode.removeprefix(OF_CONTAINER), sandboxes)
    if other is None:
        raise FailedPrecondition(
            f"cannot join network of a non running container: {name}", remedy="Start that container first."
        )
    return other


class PortAllocator:
    def __init__(self) -> None:
        self._next_free = ports.FREE_PORTS.start

    async def allocate(
        self,
        sandbox: Sandbox,
        spec: StandaloneSpec,
        exposed: Iterable[str],
        endpoints: Sequence[RequestedEndpoint],
        network: Networks,
    ) -> Sandbox:
        """Return the sandbox of a starting container, with its ports. Raises like `PortChooser.choose`."""
        if not (requested := ports.requested_ports(spec, exposed)):
            return sandbox
        chooser = ports.PortChooser(_used_ports(network), bind_error, next_free=self._next_free)
        default_address = endpoints[0].network.spec.options.get(BINDING_OPTION, "") if endpoints else ""
        default_address = ports.normalize(PortBinding(target_port=1, host_address=default_address)).host_address
        has_ipv6 = any(len(endpoint.network.subnets) > 1 for endpoint in endpoints)
        chosen = await asyncio.to_thread(
            chooser.choose, requested, default_address=default_address, has_ipv6=has_ipv6, can_relay=host_has_ipv6()
        )
        self._next_free = chooser.next_free
        return replace(sandbox, ports=chosen, loopback6_ports=tuple(chooser.without_address))


def _used_ports(network: Networks) -> Iterator[tuple[str, str, int]]:
    for sandbox in network.standalone.by_id.values():
        yield from ((port.protocol, port.host_address, port.host_port) for port in sandbox.ports)
    task_ports = [port for opened in network.host.published().values() for port in opened]
    for protocol, number, _ in (*task_ports, *network.views.mesh.shares):
        yield from ((split_bound_protocol(protocol)[0], address, number) for address in (ports.ANY, ports.ANY6))
