"""Which conntrack entries are listed, and which are omitted."""

import socket
from contextlib import ExitStack, closing

import pytest
from lib.network.machine import Machine
from lib.network.overlay_nodes import Box

from pyswarm.worker.kernel.conntrack import Conntrack

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_closed_connections_are_left_out_and_answered_ones_on_request(machine: Machine, address: str) -> None:
    machine.ip("link", "set", "lo", "up")
    machine.nft(
        "add table inet t; add chain inet t c { type filter hook output priority 0; }; add rule inet t c ct mark set 6"
    )
    with ExitStack() as stack:
        box, conntrack = Box(machine.path, stack), stack.enter_context(closing(machine.run(Conntrack)))
        listening, _ = box.listen(address, 80), box.listen(address, 80, socket.SOCK_DGRAM)
        box.call(address, 80).close()
        listening.accept()[0].close()
        port = box.call(address, 80).getsockname()[1]
        box.call(address, 80, socket.SOCK_DGRAM).send(b"anybody?")
        family = listening.family
        (found,) = conntrack.entries(80, protocol="tcp", family=family)
        assert (found.source, found.source_port, found.is_answered) == (address, port, True)
        assert conntrack.entries(80, protocol="tcp", family=family, only_unanswered=True) == []
        assert len(conntrack.entries(0, family=family, only_unanswered=True)) == 1
        conntrack.delete(found)
        assert ([each.protocol for each in conntrack.marked(2, 2)], conntrack.marked(1, 1)) == (["udp"], [])
