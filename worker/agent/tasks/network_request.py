"""Derive a task's network request from its spec (no I/O)."""

from collections.abc import Collection

from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.values.ports import with_host_ports
from pyswarm.proto.model.networks import BUILT_IN, HOST, PROXY_NETWORK_ID
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.states import PublishMode, TaskState
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest

DRAIN_SECONDS_MIN = 0.1
"""The minimum drain delay of a load-balanced task, so that its last short requests end before the stop signal."""

ROUTED_DRAIN_SECONDS_MIN = 1.0
"""The proxy sends further requests on a connection for a short time after it has opened it."""


def network_request_of(accepted: AcceptedTask) -> NetworkRequest:
    stored = [network for network in accepted.spec.networks if network.network_id not in BUILT_IN]
    # A task that has ended may have released its addresses.
    addresses = {
        network.network_id: NetworkAddress(network.network_id, network.network_name, address, network.port_map)
        for network, address in zip(stored, accepted.task.addresses, strict=False)
    }
    on_proxy_network = addresses.pop(PROXY_NETWORK_ID, None)
    return NetworkRequest(
        accepted.task.id,
        addresses=tuple(addresses.values()),
        built_in=_built_in(accepted),
        publishes=bool(accepted.ports) and not is_on_host_network(accepted),
        dns_servers=accepted.spec.container_spec.dns_servers,
        dns_search=accepted.spec.container_spec.dns_search,
        host_ports=tuple(published_ports(accepted, PublishMode.HOST)) if accepted.ports else (),
        on_proxy_network=on_proxy_network,
        is_proxy=on_proxy_network is not None and accepted.service_name == PROXY_NAME,
        metadata_access=accepted.metadata_access,
    )


def accepts_connections(accepted: AcceptedTask) -> bool:
    """Whether a task's ports were published when it was last journaled."""
    is_closed = accepted.is_shut or accepted.task.is_draining_connections
    return accepted.status.state is TaskState.RUNNING and not is_closed


def published_ports(accepted: AcceptedTask, mode: PublishMode | None = None) -> list[tuple[str, int, int]]:
    """Return (protocol, published, target) of each published port, or of those in `mode`; none on the host network."""
    if is_on_host_network(accepted):
        return []
    ports = with_host_ports(accepted.ports, accepted.status.host_ports)
    selected = (port for port in ports if port.published_port and mode in (None, port.publish_mode))
    return [(port.bound_protocol, port.published_port, port.target_port) for port in selected]


def is_load_balanced(accepted: AcceptedTask) -> bool:
    """Whether a task gets load-balanced connections, through a virtual IP or the routing mesh."""
    if is_on_host_network(accepted):
        return False
    return bool(accepted.task.addresses) or any(p.publish_mode is PublishMode.INGRESS for p in accepted.ports)


def drain_delay_seconds(accepted: AcceptedTask) -> float:
    """Return the time between a task's last new connection and its stop signal."""
    requested = accepted.spec.container_spec.drain_delay_seconds
    if _is_routed(accepted):
        return max(requested, ROUTED_DRAIN_SECONDS_MIN)
    return max(requested, DRAIN_SECONDS_MIN) if is_load_balanced(accepted) else requested


def stops_when_idle(accepted: AcceptedTask) -> bool:
    """Return whether the drain delay may end early: it is only the minimum, and a replacement waits for the volumes."""
    is_minimum = not accepted.spec.container_spec.drain_delay_seconds and not _is_routed(accepted)
    return is_minimum and has_writable_mount(accepted.spec)


def _is_routed(accepted: AcceptedTask) -> bool:
    return any(network.network_id == PROXY_NETWORK_ID for network in accepted.spec.networks)


def expected_ports(accepted: AcceptedTask, exposed: Collection[int], *, routed: Collection[int] = ()) -> frozenset[int]:
    """Return the TCP ports that a load-balanced task may listen on; at least one is expected.

    These are the targets of its routes; else those of its published and mapped ports; else the ports that its image
    exposes, unless the service overrides the command.
    """
    if not is_load_balanced(accepted):
        return frozenset()
    if routed:
        return frozenset(routed)
    published = [port.target_port for port in accepted.ports if port.protocol == "tcp"]
    mapped = [m.target_port for network in accepted.spec.networks for m in network.port_map if m.protocol != "udp"]
    return frozenset(published + mapped) or frozenset(() if accepted.spec.container_spec.command else exposed)


def has_target_ports(accepted: AcceptedTask) -> bool:
    """Whether a task may get connections to a published TCP port or from the proxy."""
    is_routed = any(network.network_id == PROXY_NETWORK_ID for network in accepted.spec.networks)
    return is_routed or any(port.protocol == "tcp" for port in accepted.ports)


def is_on_host_network(accepted: AcceptedTask) -> bool:
    return _built_in(accepted) == HOST


def _built_in(accepted: AcceptedTask) -> str:
    return next((network.network_id for network in accepted.spec.networks if network.network_id in BUILT_IN), "")
