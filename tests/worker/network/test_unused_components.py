"""The components that a node's network does not use leave nothing in the kernel, and remove what they find."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.model.network_views import (
    LocalNodeInfo,
    MeshViewUpdate,
    NetworkSettings,
    NetworkViewUpdate,
    Peer,
    Share,
)
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.datapath import prober
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.host.plan import ACCESS_TABLES, MESH
from pyswarm.worker.network.mesh.rules import BALANCING_TABLES
from pyswarm.worker.network.mesh.rules import TABLES as MESH_TABLES
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.networks import Networks

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PLACE = LocalNodeInfo(1, 4789, is_entry=True)
PEERS = (Peer(1, "n1", "10.9.0.1", 1500), Peer(2, "n2", "10.9.0.2", 1500))
WITH_NETWORK = NetworkUpdate(
    place=PLACE, networks=(NetworkViewUpdate("a", NetworkSettings("a", "10.0.0.0/20", "10.0.0.1")),)
)
ON_NETWORK = NetworkRequest("task", (NetworkAddress("a", "a", "10.0.0.2"),))


@pytest.fixture
def paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodePaths:
    for method in ("ensure_started", "withdraw"):
        monkeypatch.setattr(ServerActivation, method, lambda _: asyncio.sleep(0))  # there is no pyswarmd
    return NodePaths(tmp_path / "node")


@asynccontextmanager
async def running_network(paths: NodePaths, *, leaves_state: bool = False) -> AsyncIterator[Networks]:
    networks = Networks(paths, DEFAULT_SETTINGS, DataPath("10.9.0.1", 1500))
    await networks.start({})
    try:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(networks.run())
            yield networks
            running.cancel()
    finally:
        if not leaves_state:
            await networks.remove_everything()
        await networks.close()


def test_a_node_without_networks_and_published_ports_has_no_thread_link_or_table_for_them(
    machine: Machine, paths: NodePaths
):
    async def scenario() -> None:
        earlier_threads = set(threading.enumerate())
        async with running_network(paths) as networks:
            networks.take(NetworkUpdate(place=PLACE, mesh=(MeshViewUpdate(True, peers=PEERS),)))
            await networks.wait_until_applied()
            await networks.join(NetworkRequest("task"))
            await networks.leave("task")
            await networks.host.resync()
            assert (networks.problems(), networks.conditions()) == ((), ())
            threads = {thread.name.partition("_")[0] for thread in set(threading.enumerate()) - earlier_threads}
            assert "network" in threads
            assert threads & {"overlay", "overlay-flush", "names", "datapath-prober"} == set()
            assert (paths.overlay_namespace.exists(), paths.names_file.exists()) == (False, False)
            assert MESH not in machine.ip("link")
            tables = machine.nft("list", "tables")
            assert [table for table in (*MESH_TABLES, *ACCESS_TABLES) if f"table {table}\n" in tables] == []

    machine.run(lambda: asyncio.run(scenario()))


def test_the_prober_starts_as_soon_as_the_first_port_is_published(
    machine: Machine, paths: NodePaths, monkeypatch: pytest.MonkeyPatch
):
    """The mesh avoids a peer until it has answered a probe."""
    has_ticked = asyncio.Event()

    async def tick(_: object) -> None:
        has_ticked.set()

    async def scenario() -> None:
        async with running_network(paths) as networks:
            networks.take(NetworkUpdate(place=PLACE))
            await networks.wait_until_applied()
            assert not has_ticked.is_set()
            mesh = MeshViewUpdate(True, shares=(Share("tcp", 8080, 2, 1),), peers=PEERS)
            networks.take(NetworkUpdate(place=PLACE, mesh=(mesh,)))
            await asyncio.wait_for(has_ticked.wait(), 10)

    monkeypatch.setattr(prober, "TICK_SECONDS", 3600)
    monkeypatch.setattr(prober.DataPathProber, "tick", tick)
    machine.run(lambda: asyncio.run(scenario()))


def test_an_unreadable_names_file_is_a_node_condition_until_a_retry_succeeds(machine: Machine, paths: NodePaths):
    async def scenario() -> None:
        paths.names_file.mkdir(parents=True)
        async with running_network(paths) as networks:
            assert [str(paths.names_file) in condition.message for condition in networks.conditions()] == [True]
            paths.names_file.rmdir()
            networks.take(WITH_NETWORK)
            assert (await networks.join(ON_NETWORK)).address == "10.0.0.2"
            assert networks.conditions() == ()

    machine.run(lambda: asyncio.run(scenario()))


def test_a_worker_without_views_removes_the_links_and_dns_records_of_the_previous_one(
    machine: Machine, paths: NodePaths
):
    def overlay_addresses() -> str:
        return machine.ip("address", namespace=paths.overlay_namespace)

    async def scenario() -> None:
        async with running_network(paths, leaves_state=True) as networks:
            networks.take(WITH_NETWORK)
            await networks.join(ON_NETWORK)
        assert ("10.0.0.1" in overlay_addresses(), paths.names_file.exists()) == (True, True)
        paths.network_views_file.unlink()
        async with running_network(paths):
            assert ("10.0.0.1" in overlay_addresses(), paths.names_file.exists()) == (False, False)

    machine.run(lambda: asyncio.run(scenario()))


@pytest.mark.parametrize("table", [BALANCING_TABLES[1], ACCESS_TABLES[0].shadow, None], ids=str)
def test_a_worker_without_published_ports_removes_the_previous_ones_tables_and_mesh_device(
    machine: Machine, paths: NodePaths, table: object
):
    async def scenario() -> None:
        async with running_network(paths, leaves_state=True):
            assert f"table {table}\n" not in machine.nft("list", "tables")
            assert MESH not in machine.ip("link")

    if table is None:
        machine.ip("link", "add", MESH, "type", "vxlan", "id", "1", "dstport", "4789")
    else:
        machine.nft(f"add table {table}")
    machine.run(lambda: asyncio.run(scenario()))
