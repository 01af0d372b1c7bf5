"""Benchmark one backend change in the load balancer rules of a node with 1,000 services of 10 backends each.

The node is a network namespace. The time runs from the managers' decoded message, through the views, until the kernel
has applied the change. The baseline is rules alone, with a chain and a map for each service, as in kube-proxy.
`network.py` includes this measurement.
"""

import statistics
import tempfile
import time
from contextlib import closing
from ipaddress import IPv4Address
from pathlib import Path

from lib.network.overlay_nodes import Node, Nodes, endpoint

from pyswarm.proto.model.network_views import NetworkService, NetworkSettings, NetworkViewUpdate
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.network.model.views import NetworkUpdate, apply_updates

SERVICES, BACKENDS = 1_000, 10
CHANGES = 400
NETWORK = NetworkSettings("large", "10.0.0.0/16", "10.0.0.1")


def change_ms() -> float:
    """Return the median of the times in which a backend stops serving, or serves again."""
    endpoints = [
        endpoint(str(IPv4Address("10.0.0.2") + n), 2, f"service{n // BACKENDS}") for n in range(SERVICES * BACKENDS)
    ]
    services = [
        NetworkService(f"service{n}", virtual_address=str(IPv4Address("10.0.255.254") - n)) for n in range(SERVICES)
    ]
    updates = [
        NetworkViewUpdate("large", endpoints=(endpoint(each.address, 2, each.service_id, is_serving=is_serving),))
        for each in endpoints[:: 2 * len(endpoints) // CHANGES]
        for is_serving in (False, True)
    ]
    with tempfile.TemporaryDirectory() as directory, closing(Nodes(Path(directory))) as nodes:
        nodes.send_update(
            NetworkViewUpdate("large", NETWORK, tuple(endpoints), tuple(services), (nodes[2].peer,)), only=[1]
        )
        return 1000 * statistics.median(nodes.run(_seconds(nodes[1], updates)))


async def _seconds(node: Node, updates: list[NetworkViewUpdate]) -> list[float]:
    taken = []
    for each in updates:
        began = time.perf_counter()
        node.views, changes = apply_updates(node.views, [NetworkUpdate(networks=(each,))])
        await node.overlay.follow(node.views, changes)
        taken.append(time.perf_counter() - began)
    return taken


def change_of_a_chain_ms() -> float:
    """Return the median time to rewrite one service's chain."""
    with tempfile.TemporaryDirectory() as directory:
        pin = Path(directory, "peer")
        try:
            return 1000 * statistics.median(namespaces.create_and_run(pin, _seconds_of_chains))
        finally:
            namespaces.remove(pin)


def _seconds_of_chains() -> list[float]:
    def balancing_rule(service: int, backends: int) -> str:
        first = IPv4Address("10.0.0.2") + service * BACKENDS
        slots = ", ".join(f"{slot} : {first + slot}" for slot in range(backends))
        return f"add rule peer service{service} dnat to numgen random mod {backends} map {{ {slots} }}"

    taken = []
    with closing(PacketFilter()) as rules:
        rules.run("""add table peer
            add map peer vips { type ipv4_addr : verdict; }
            add chain peer dealing { type nat hook prerouting priority -100; }
            add rule peer dealing ip daddr vmap @vips""")
        for n in range(SERVICES):
            rules.run(f"""add chain peer service{n}
                {balancing_rule(n, BACKENDS)}
                add element peer vips {{ {IPv4Address("10.0.255.254") - n} : goto service{n} }}""")
        for n in range(0, SERVICES, 2 * SERVICES // CHANGES):
            for backends in (BACKENDS - 1, BACKENDS):
                script = f"flush chain peer service{n}\n{balancing_rule(n, backends)}"
                began = time.perf_counter()
                rules.run(script)
                taken.append(time.perf_counter() - began)
    return taken
