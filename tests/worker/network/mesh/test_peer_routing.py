"""The mesh's rules for a rootless node. tests/e2e/test_rootless_nodes.py sends traffic through them."""

import re

import pytest

from pyswarm.proto.model.network_views import Peer
from pyswarm.worker.network.host.path_addresses import NUMBER_MAX
from pyswarm.worker.network.host.plan import FAMILIES
from pyswarm.worker.network.mesh import rules
from pyswarm.worker.network.mesh.peer_routing import peer_mark, peer_mask

HEADER_WRITE = re.compile(r"[sd]addr set ")


def all_rules(local_node: rules.LocalNode) -> str:
    chains = "".join(rules.chains(family, local_node) for family in FAMILIES)
    return chains + rules.egress(rules.EGRESS, local_node, FAMILIES, [2])


def test_only_a_node_with_root_writes_to_packet_headers() -> None:
    with_root = rules.LocalNode(number=1, address="10.0.0.1", mark=0x10, path_mtu=1450)
    rootless = with_root._replace(routed_peers=(Peer(2, address="10.0.0.2"),))
    assert HEADER_WRITE.search(all_rules(with_root))
    assert not HEADER_WRITE.search(all_rules(rootless))


@pytest.mark.parametrize("bit", [0, 4, 15, 16, 31])
def test_each_peer_has_its_own_mark_whichever_bit_the_mesh_uses(bit: int) -> None:
    mesh_mark = 1 << bit
    marks = {peer_mark(mesh_mark, number) & peer_mask(mesh_mark) for number in range(1, NUMBER_MAX + 1)}
    assert len(marks) == NUMBER_MAX
    assert mesh_mark not in marks
    assert all(mark & mesh_mark and mark < 1 << 32 for mark in marks)
