"""Say how to reach the published ports of a project's services (pure)."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.ports import service_and_port
from pyswarm.common.values.network_address import is_public
from pyswarm.common.values.ports import LOOPBACK, with_host_ports
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.model.states import PublishMode, TaskState

_SCHEMES: Final[Mapping[int, str]] = {
    **dict.fromkeys((21, 22, 25, 53, 110, 143, 389, 465, 587, 636, 993, 995, 1433, 1883, 2222, 3306), "tcp"),
    **dict.fromkeys((4222, 5432, 5672, 6379, 8883, 9092, 11211, 25565, 27017), "tcp"),
    **dict.fromkeys((443, 8443, 9443), "https"),
}
"""Target ports that are known not to serve plain HTTP. Any other TCP port is shown as a link."""


class Endpoint(Struct, frozen=True):
    """`command` makes a loopback port reachable at `url` from the user's machine; it is "" for other ports."""

    service: str
    url: str
    target_port: int
    command: str = ""
    is_route: bool = False

    def __str__(self) -> str:
        line = f"{self.url} -> {service_and_port(self.service, self.target_port)}"
        return f"{line}, on the nodes' loopback; from elsewhere: `{self.command}`" if self.command else line


def endpoints_of(
    services: Sequence[Service],
    tasks: TaskList,
    cluster_host: str,
    *,
    is_lab: bool = False,
    public_addresses: Mapping[str, str] | None = None,
) -> Iterator[Endpoint]:
    """`cluster_host` is the address at which the user reaches the cluster. A lab forwards every port from there."""
    for service in sorted(services, key=lambda service: service.spec.name):
        name = service.spec.name
        for index, port in enumerate(service.ports):
            is_out_of_reach = port.host_ip or (port.is_private and is_public(cluster_host.strip("[]")))
            if is_out_of_reach and not is_lab:
                number = port.published_port or port.target_port
                command = f"pyswarm service port-forward {name} {number}:{port.target_port}"
                yield Endpoint(name, _url(port.host_ip or LOOPBACK, number, port), port.target_port, command)
            elif port.publish_mode is PublishMode.HOST:
                addresses = _host_mode_addresses(service, index, tasks, public_addresses or {})
                urls = dict.fromkeys(_url(cluster_host if is_lab else host, number, port) for host, number in addresses)
                yield from (Endpoint(name, url, port.target_port) for url in urls)
            else:
                yield Endpoint(name, _url(cluster_host, port.published_port, port), port.target_port)


def _host_mode_addresses(
    service: Service, index: int, tasks: TaskList, public_addresses: Mapping[str, str]
) -> Iterator[tuple[str, int]]:
    for task in tasks.tasks:
        if task.service_id != service.id or task.state is not TaskState.RUNNING or not task.is_wanted:
            continue
        node = tasks.nodes.get(task.node_id)
        host = (node.status.addr if node is not None else "") or tasks.hostname(task.node_id)
        port = with_host_ports(service.ports, task.status.host_ports)[index]
        if port.published_port:
            yield public_addresses.get(host, host), port.published_port


def _url(host: str, number: int, port: PortConfig) -> str:
    scheme = _SCHEMES.get(port.target_port, "http") if port.protocol == "tcp" else port.protocol
    return f"{scheme}://{f'[{host}]' if ':' in host and not host.startswith('[') else host}:{number}"
