"""Which writes wait for each other."""

import asyncio

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import Inventory


@pytest.mark.parametrize(("inventory", "waits"), [(Inventory.EXPECTED, True), (Inventory.RECORDED, False)])
async def test_a_write_waits_while_a_nodes_inventory_may_be_recorded(inventory: Inventory, waits: bool) -> None:
    store = Store()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await writer.write([Create(a_cluster(version=0))])
    await writer.write([Create(replace(a_node(version=0), inventory=inventory))])
    servicer = StoreServicer(store=store, writer=writer, consensus=consensus)

    async def write() -> None:
        async with servicer._serialized_if():
            pass

    async with writer.serialized():
        request = asyncio.create_task(write())
        await asyncio.sleep(0)
        assert request.done() is not waits
    await request
