"""Decide which ports the stack publishes: host ports, node ports, and the ports of load balancers and Ingresses.

Kubernetes gives each load balancer its own address, but the routing mesh can publish a port only once. If a port is
requested twice, the first request wins (in the order above, then by name), and the others get a free port. In a stack
with routes, ports 80 and 443 are reserved for the proxy.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from pyswarm.cli.compose.document import Table
from pyswarm.cli.kubernetes.network.services import KubernetesService, ServicePort
from pyswarm.cli.kubernetes.nodes import Value, table
from pyswarm.cli.kubernetes.pod_interface import Pod
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.values.ports import WILDCARD

_FREE_PORT = 0
_HTTP_PORT = 80
_PROXY_PORTS = dict.fromkeys(((_HTTP_PORT, "tcp"), (443, "tcp")), "the proxy for the Ingress")


def published_ports(
    pods: Mapping[str, Pod],
    services: list[KubernetesService],
    ingresses: Iterable[tuple[Reader, ServicePort]],
    *,
    has_routes: bool,
) -> dict[str, list[Table]]:
    """Return the `ports` entries by service. `ingresses` are the Ingresses that send all requests to a single port."""
    ports = _PublishedPorts(reserved=_PROXY_PORTS if has_routes else {})
    for key, pod in pods.items():
        for pod_port in pod.ports:
            if pod_port.host_port and not pod.host_network:
                ports.add(
                    key,
                    pod_port.source,
                    (pod_port.host_port, pod_port.protocol, pod_port.port),
                    mode="host",
                    host_ip=pod_port.host_ip,
                )
    for service in services:
        for port in service.ports:
            if service.type == "NodePort" or (service.type == "LoadBalancer" and port.node_port):
                ports.publish(port.node_port, port, port.source)
    for service in services:
        for port in service.ports if service.type == "LoadBalancer" else ():
            ports.publish(port.port, port, port.source, host_ip=WILDCARD if service.is_for_everyone else "")
    for ingress, port in ingresses:
        ports.publish(_HTTP_PORT, port, ingress)
    return {key: list(entries.values()) for key, entries in ports.entries.items()}


class _PublishedPorts:
    def __init__(self, *, reserved: Mapping[tuple[int, str], str]) -> None:
        self.entries: dict[str, dict[tuple[int, str, int], Table]] = defaultdict(dict)
        self._owners = dict(reserved)

    def publish(self, requested: int, port: ServicePort, source: Reader, *, host_ip: str = "") -> None:
        for key, target in port.targets.items():
            if (requested, port.protocol, target) in self.entries[key]:
                continue
            owner = self._owners.get((requested, port.protocol)) if requested else None
            first = next(iter(port.targets))
            if owner == source.subject and key != first:
                # A free port is no substitute: the service would keep it even after the first one was removed.
                source.warn("", f"is published only for the service {first}, not for {key}: a port has one service")
                continue
            if owner is not None:
                source.warn(
                    "",
                    f"is published on a free port, which `pyswarm stack services` shows: {owner} already uses port "
                    f"{requested}/{port.protocol}",
                )
            self.add(
                key,
                source,
                (requested if owner is None else _FREE_PORT, port.protocol, target),
                mode=None,
                host_ip=host_ip,
            )

    def add(self, key: str, source: Reader, port: tuple[int, str, int], *, mode: str | None, host_ip: str) -> None:
        published, protocol, target = port
        self._owners.setdefault((published, protocol), source.subject)
        entry: dict[str, Value] = {"target": target, "published": published or None, "protocol": protocol, "mode": mode}
        self.entries[key].setdefault(port, table(entry | {"host_ip": host_ip or None}, source.location))
