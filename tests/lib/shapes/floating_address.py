"""Shapes for choosing the nodes that elect the holder of the floating address."""

from functools import partial

from lib.network.expected_views import a_peer_node
from lib.shapes.parts import Work, shape
from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.floating_address import PEERS_MAX, floating_assignments
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import FloatingStatus

ADDRESS = "10.1.255.254"


@shape(floating_assignments, "every node is a candidate")
def _all_candidates(size: int) -> Work:
    candidates = [
        replace(a_peer_node(number), floating=FloatingStatus(ADDRESS, f"10.1.{number // 256}.{number % 256}"))
        for number in range(1, size + 1)
    ]
    snapshot = Snapshot.of(replace(a_cluster(), floating_address=ADDRESS), *candidates)
    assert len(floating_assignments(snapshot)["n1"].peers) == min(size, PEERS_MAX)
    return partial(floating_assignments, snapshot)
