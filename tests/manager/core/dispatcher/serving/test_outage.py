"""Nodes are probed after an outage of the managers."""

import asyncio
import socket
from collections.abc import Iterator

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_node
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.dispatcher.serving import outage
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Node, NodeStatus
from pyswarm.proto.model.states import NodeState


@pytest.fixture(params=["127.0.0.1", "::1"])
def probe_socket(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """A socket at a node's address that receives the probes."""
    address = request.param
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as listening:
        listening.bind((address, 0))
        listening.setblocking(False)
        monkeypatch.setattr(outage, "DISCARD_PORT", listening.getsockname()[1])
        monkeypatch.setattr(outage, "PROBE_INTERVAL_SECONDS", 0.01)
        yield listening


def node_at(address: str, state: NodeState = NodeState.UNKNOWN) -> Node:
    return replace(a_node("n1", version=0), status=NodeStatus(state=state, addr=address))


async def test_a_node_is_probed_until_it_connects(probe_socket: socket.socket):
    store = Store()
    writer = Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    address = probe_socket.getsockname()[0]
    await writer.write([Create(node_at(address))])
    knocking = asyncio.create_task(outage.probe_until_connected(["n1"], store=store))
    async with asyncio.timeout(TIMEOUT_SECONDS):
        for _ in range(2):
            assert await asyncio.get_running_loop().sock_recv(probe_socket, 100) == b""
        present = store.view.node("n1")
        assert present is not None
        await writer.write([Update(replace(present, status=replace(present.status, state=NodeState.READY)))])
        await knocking


@pytest.mark.parametrize("address", ["", "no address", "0.0.0.0/0"])
def test_a_node_without_an_address_is_not_probed(address: str, monkeypatch: pytest.MonkeyPatch):
    sent: list[tuple[str, int]] = []
    monkeypatch.setattr(socket.socket, "sendto", lambda _socket, _data, target: sent.append(target))
    outage.send_probe(address)
    outage.send_probe("127.0.0.1")
    assert sent == [("127.0.0.1", outage.DISCARD_PORT)]
