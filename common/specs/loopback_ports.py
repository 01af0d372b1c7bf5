"""Keep a client that ignores the addresses in a Compose file from opening a loopback port to the network (pure).

`docker stack deploy` sends `127.0.0.1:5432:5432` as a public port.
"""

from pyswarm.common.specs.port_access import Access, PortRules
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import ServiceSpec


def check_keeps_loopback_ports(stored: ServiceSpec, updated: ServiceSpec) -> None:
    """Raise InvalidArgument if the update adds a public port for the target of a loopback port."""
    on_loopback = {(port.target_port, port.protocol): port for port in stored.endpoint_spec.ports if port.host_ip}
    if not on_loopback:
        return

    rules = PortRules(updated)
    for port in updated.endpoint_spec.ports:
        old = on_loopback.get((port.target_port, port.protocol))
        if old is not None and rules.stated(port) is None and port not in stored.endpoint_spec.ports:
            raise InvalidArgument(
                f"service {stored.name} publishes port {old.target_port}/{old.protocol} on {old.host_ip}, "
                "and this update would open it to the network",
                remedy=f"This client drops a port's address. Deploy with pyswarm, or add the label "
                f"{Access.LOOPBACK.label}={old.target_port} to the service. To open the port on purpose, list it in "
                f"{Access.PRIVATE.label} or {Access.PUBLIC.label} instead.",
            )
