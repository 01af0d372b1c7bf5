"""The table that blocks the metadata service, next to a worker's own rules.

Azure's addresses are assigned in the namespace of the node's neighbour; no packet leaves the test's namespaces.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.cloud.cloud_network import METADATA
from lib.network.firewall_probes import is_closed, is_open
from lib.network.mesh_machines import ANSWER_SECONDS, ip_batch, socket_in
from lib.network.routed_node import LAN, NODE, RoutedNode, published, routed_node
from lib.util.timeouts import eventually

from pyswarm.deploy.boot import service
from pyswarm.worker.kernel import dumps
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.firewall.firewall import CLOUD_TABLE
from pyswarm.worker.network.firewall.rules import TABLE
from pyswarm.worker.network.node import host_network

pytestmark = [pytest.mark.kernel, pytest.mark.long]

AZURE = "168.63.129.16"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RoutedNode]:
    # There is no pyswarmd to start a name server.
    monkeypatch.setattr(ServerActivation, "ensure_started", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(host_network, "RESYNC_SECONDS", 3600)
    with routed_node(tmp_path) as made:
        monkeypatch.setenv("PYSWARM_ROOT", str(made.paths.root))
        for address in (AZURE, METADATA):
            ip_batch(made.lan, f"address add {address}/32 dev lo")
            ip_batch(made.host, f"route add {address}/32 via {LAN}")
        yield made


def is_fenced(node: RoutedNode, container: Path) -> bool:
    return all(is_closed(container, address, 80, node.lan) for address in (AZURE, METADATA))


def test_a_health_probe_reaches_a_published_port_but_the_container_cannot_call_its_source(node: RoutedNode) -> None:
    async def scenario() -> None:
        service.fence()
        async with node.worker():
            web = await node.start("web", ports=published(8080))
            with socket_in(web, "::", port=80) as server, socket_in(node.lan, NODE) as probe:
                server.listen()
                probe.settimeout(ANSWER_SECONDS)
                probe.bind((AZURE, 0))
                probe.connect((NODE, 8080))
                assert is_fenced(node, web)

    node.run(scenario)


def test_after_a_flush_the_table_is_back_no_later_than_the_workers(
    node: RoutedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, has_fence = PacketFilter.run, []

    def observed(packet_filter: PacketFilter, script: str) -> str:
        output = run(packet_filter, script)
        if TABLE in (tables := dumps.tables()):
            has_fence.append(CLOUD_TABLE in tables)
        return output

    async def scenario() -> None:
        service.fence()
        async with node.worker():
            web = await node.start("web")
            await node.wait_for_ruleset_monitor()
            tables = dumps.tables()
            monkeypatch.setattr(PacketFilter, "run", observed)
            for damage in ("flush ruleset", f"delete table {CLOUD_TABLE}"):
                node.command("nft", damage)
                await eventually(lambda: dumps.tables() >= tables - {CLOUD_TABLE})
                await node.periodic_check()
                assert is_open(web, LAN, 80, node.lan)
                assert is_fenced(node, web), damage
        node.command("nft", "flush ruleset")
        async with node.worker():
            assert is_open(web, LAN, 80, node.lan)
            assert is_fenced(node, web)

    node.run(scenario)
    assert set(has_fence) == {True}


@pytest.mark.parametrize("damage", ["flush table {}", "add table {} {{ flags dormant; }}"])
def test_the_periodic_check_repairs_a_table_that_was_emptied_or_disabled(node: RoutedNode, damage: str) -> None:
    async def scenario() -> None:
        service.fence()
        async with node.worker():
            web = await node.start("web")
            node.command("nft", damage.format(CLOUD_TABLE))
            assert is_open(web, METADATA, 80, node.lan)
            await node.periodic_check()
            assert is_fenced(node, web)

    node.run(scenario)
