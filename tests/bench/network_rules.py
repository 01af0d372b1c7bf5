"""How long one backend's change takes on a node that has 1,000 services of 10 backends each.

    python tests/bench/network_rules.py

The node is a network namespace. Timed is the way from the managers' message, decoded, through the views until the
kernel has taken the change. Prints one JSON object. Needs root.
"""

import json
import statistics
import sys
import tempfile
import time
from contextlib import closing
from ipaddress import IPv4Address
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.overlay_nodes import Node, Nodes, endpoint

from pyswarm.proto.model.network_views import NetworkNews, NetworkService, NetworkSettings
from pyswarm.worker.network.views import News, after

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
    news = [
        NetworkNews("large", endpoints=(endpoint(each.address, 2, each.service_id, is_serving=is_serving),))
        for each in endpoints[:: 2 * len(endpoints) // CHANGES]
        for is_serving in (False, True)
    ]
    with tempfile.TemporaryDirectory() as directory, closing(Nodes(Path(directory))) as nodes:
        nodes.tell(NetworkNews("large", NETWORK, tuple(endpoints), tuple(services), (nodes[2].peer,)), only=[1])
        return 1000 * statistics.median(nodes.run(_seconds(nodes[1], news)))


async def _seconds(node: Node, news: list[NetworkNews]) -> list[float]:
    taken = []
    for each in news:
        began = time.perf_counter()
        node.views, changes = after(node.views, [News(networks=(each,))])
        await node.overlay.follow(node.views, changes)
        taken.append(time.perf_counter() - began)
    return taken


if __name__ == "__main__":
    print(json.dumps({"change_ms": round(change_ms(), 3)}))
