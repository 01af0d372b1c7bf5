"""Allocate the published ports of services, and reject ports that are in use (pure).

A port published in ingress mode belongs to one service in the whole cluster. In host mode it belongs to one task per
node, which the scheduler enforces; here it conflicts only with an ingress port of the same number. A host-mode port
without a number gets one from each task's node.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.manager.core.allocator.port_access import with_access
from pyswarm.manager.core.tasks.managed_objects import is_managed
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.kinds import INGRESS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, ResourceExhausted
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig, ServiceSpec
from pyswarm.proto.model.states import PublishMode

DYNAMIC_PORTS = range(30000, 32768)
"""The range for automatically assigned published ports (SwarmKit portallocator.go)."""


def check_ports(snapshot: Snapshot, spec: ServiceSpec, service_id: str) -> None:
    """Raise AlreadyExists naming the service that holds a port which `spec` wants.

    The proxy's ports are checked in routes/checks.py: a write that removes the last route may take them.
    """
    for port in spec.endpoint_spec.ports:
        if not port.published_port:
            continue
        number = f"{port.published_port}/{port.protocol}"
        # Ports in host mode share their number with each other.
        conflict_key = number if port.publish_mode is PublishMode.INGRESS else f"{INGRESS} {number}"
        holders = snapshot.found_by(Service, "port", conflict_key)
        if holder := next((s for s in holders if s.id != service_id and not is_managed(s.spec)), None):
            raise AlreadyExists(
                f"port {number} is already published by service {mask_names(holder.spec.name)}",
                remedy=f"Publish another port for {spec.name}, or remove it from that service.",
            )


def allocate_ports(
    snapshot: Snapshot, spec: ServiceSpec, service: Service | None, *, is_deploy: bool = False
) -> tuple[PortConfig, ...]:
    """Return the spec's ports with their access and every ingress port's number. A service keeps its earlier numbers.

    Tasks on the network `host` listen on their node itself: nothing is published for them.
    """
    if not spec.endpoint_spec.ports or any(net.network_id == HOST for net in spec.task_template.networks):
        return ()
    service_id = service.id if service is not None else ""
    check_ports(snapshot, spec, service_id)
    old_ports = service.ports if service is not None else ()
    previous = {(p.target_port, p.protocol): p.published_port for p in old_ports}
    used = {(p.published_port, p.protocol) for p in spec.endpoint_spec.ports if p.published_port}
    # Also avoid ports that another port entry of the service may keep.
    held = {(p.published_port, p.protocol) for p in old_ports}
    free: dict[str, Iterator[int]] = {}
    ports = []
    for port in spec.endpoint_spec.ports:
        if not port.published_port and port.publish_mode is PublishMode.INGRESS:
            protocol = port.protocol
            number = previous.get((port.target_port, protocol), 0)
            if not number or (number, protocol) in used or _is_held(snapshot, f"{number}/{protocol}", service_id):
                numbers = free.setdefault(protocol, _free_numbers(snapshot, protocol, service_id))
                number = next((n for n in numbers if (n, protocol) not in used and (n, protocol) not in held), 0)
            if not number:
                raise ResourceExhausted(
                    f"all ports from {DYNAMIC_PORTS.start} to {DYNAMIC_PORTS.stop - 1} are published",
                    remedy="Specify a published port outside that range.",
                )
            used.add((number, protocol))
            port = replace(port, published_port=number)
        ports.append(port)
    return with_access(snapshot, spec, service, ports, is_deploy=is_deploy)


def _free_numbers(snapshot: Snapshot, protocol: str, service_id: str) -> Iterator[int]:
    return (n for n in DYNAMIC_PORTS if not _is_held(snapshot, f"{n}/{protocol}", service_id))


def _is_held(snapshot: Snapshot, port: str, except_id: str) -> bool:
    """Whether a service other than `except_id` publishes a port."""
    return any(id != except_id for id in snapshot.ids_by(Service, "port", port))
