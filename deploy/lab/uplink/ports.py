"""Decide which ports of a lab appear on the machine's 127.0.0.1, and which hosts can serve each. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from pyswarm.common.values.ports import with_host_ports
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.proto.model.states import NodeState, PublishMode, TaskState


class Port(NamedTuple):
    number: int
    protocol: str = "tcp"

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


class Target(NamedTuple):
    """A port on the host with the name `host`. `loopback_address` is set if only that host's processes reach it."""

    host: str
    port: int
    loopback_address: str = ""


def published_ports(
    services: Iterable[Service], tasks: Iterable[Task], nodes: Sequence[Node]
) -> dict[Port, list[Target]]:
    """`tasks` must include those of the services that publish in host mode. A port may have no target for a while."""
    ready = {node.id: node.description.hostname for node in nodes if node.status.state is NodeState.READY}
    ports_by_service = {service.id: service.ports for service in services}
    targets: dict[Port, list[Target]] = {}

    def add(port: PortConfig, hosts: Iterable[str]) -> None:
        if port.published_port and port.protocol in ("tcp", "udp"):
            new = (Target(host, port.published_port, port.host_ip) for host in hosts)
            targets.setdefault(Port(port.published_port, port.protocol), []).extend(new)

    for ports in ports_by_service.values():
        for port in ports:
            add(port, sorted(ready.values()) if port.publish_mode is PublishMode.INGRESS else ())
    for task in tasks:
        if task.state is TaskState.RUNNING and task.node_id in ready:
            for port in with_host_ports(ports_by_service.get(task.service_id, ()), task.status.host_ports):
                if port.publish_mode is PublishMode.HOST:
                    add(port, [ready[task.node_id]])
    return targets


def container_ports(
    bindings: Mapping[str, Sequence[PortBinding]], *, taken: Collection[Port], previous: Mapping[Port, Target]
) -> dict[Port, Target]:
    """Choose the host for each port of the standalone containers, whose `bindings` are keyed by host.

    The `taken` ports belong to services. A port that several hosts publish stays with the one in `previous`.
    """
    targets: dict[Port, Target] = {}
    for host, host_bindings in sorted(bindings.items()):
        for binding in host_bindings:
            port = Port(binding.host_port, binding.protocol)
            is_ipv6 = ":" in binding.host_address
            if is_ipv6 or port.protocol not in ("tcp", "udp") or port in taken:
                continue
            loopback_address = binding.host_address if binding.host_address.startswith("127.") else ""
            target = Target(host, port.number, loopback_address)
            if port not in targets or target == previous.get(port):
                targets[port] = target
    return targets
