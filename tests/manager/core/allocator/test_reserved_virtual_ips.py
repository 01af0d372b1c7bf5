"""An auxiliary address that names a service is that service's virtual IP."""

from lib.specs.builders import a_network, a_service
from msgspec.structs import replace

from pyswarm.manager.core.allocator.virtual_ips import allocate_virtual_ips
from pyswarm.manager.store.snapshot import Snapshot


def test_only_the_named_service_gets_the_reserved_address() -> None:
    network = a_network("lan", "10.0.0.0/24")
    subnet = replace(network.subnets[0], aux_addresses={"service:dns": "10.0.0.53"})
    snapshot = Snapshot.of(replace(network, subnets=(subnet,)))
    dns, web = (
        allocate_virtual_ips(snapshot, a_service(name, networks=("lan",)).spec, None) for name in ("dns", "web")
    )
    assert dns[0].address == "10.0.0.53" != web[0].address
