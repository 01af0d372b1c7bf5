"""All parts of a node's network together, on a real kernel."""

import asyncio
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.proto.model.network_views import LocalNodeInfo, NetworkSettings, NetworkViewUpdate
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.model.container_links import NetworkAddress, NetworkRequest
from pyswarm.worker.network.model.views import NetworkUpdate
from pyswarm.worker.network.networks import Networks

pytestmark = [pytest.mark.kernel, pytest.mark.long]

SETTINGS = {
    "a": NetworkSettings("a", "10.0.0.0/20", "10.0.0.1"),
    "b": NetworkSettings("b", "10.0.16.0/20", "10.0.16.1"),
    "routes": NetworkSettings("routes", "10.255.0.0/16", "10.255.0.1", is_for_routes=True),
}
REQUEST = NetworkRequest(
    "task",
    (NetworkAddress("a", "a", "10.0.0.2"), NetworkAddress("b", "b", "10.0.16.2")),
    on_proxy_network=NetworkAddress("routes", "routes", "10.255.0.2"),
)


@pytest.mark.parametrize("link", ["eth1", "proxy0"])
def test_a_link_that_was_deleted_while_no_worker_ran_comes_back(
    machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, link: str
) -> None:
    monkeypatch.setattr(
        ServerActivation, "ensure_started", lambda _: asyncio.sleep(0)
    )  # there is no pyswarmd to start a name server
    paths = NodePaths(tmp_path / "node")

    async def scenario() -> str:
        first = Networks(paths, DEFAULT_SETTINGS, DataPath())
        await first.start({})
        async with asyncio.TaskGroup() as group:
            keeping = group.create_task(first.run())
            first.take(
                NetworkUpdate(
                    place=LocalNodeInfo(1, 4789), networks=tuple(NetworkViewUpdate(*each) for each in SETTINGS.items())
                )
            )
            inside = Path((await first.join(REQUEST)).namespace)
            keeping.cancel()
        await first.close()
        machine.ip("link", "del", link, namespace=inside)
        second = Networks(paths, DEFAULT_SETTINGS, DataPath())
        try:
            await second.start(
                {REQUEST: (), NetworkRequest("never-joined", (NetworkAddress("a", "a", "10.0.0.3"),)): ()}
            )
            assert not second.problems()
            return machine.ip("route", namespace=inside)
        finally:
            await second.remove_everything()
            await second.close()

    routes = machine.run(lambda: asyncio.run(scenario()))
    assert "10.0.16.0/20 via 10.0.16.1 dev eth1" in routes
    assert "10.255.0.0/16 via 10.255.0.1 dev proxy0" in routes
