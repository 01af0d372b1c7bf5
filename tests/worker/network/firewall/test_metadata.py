"""Containers do not reach a cloud's metadata service unless they may.

The node's neighbour plays the service, at stand-in addresses that replace the clouds' in the rules.
"""

import asyncio
import errno
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.network.firewall_probes import is_open, open_protocols
from lib.network.mesh_machines import ANSWER_SECONDS, ip_batch, set_sysctl, socket_in
from lib.network.routed_node import LAN, LAN6, NODE, RoutedNode, container_id, published, routed_node
from lib.util.timeouts import eventually
from msgspec import json
from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.specs.metadata_access import METADATA_LABEL
from pyswarm.common.values import metadata_addresses
from pyswarm.deploy.boot import service
from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.worker.docker import metadata_guard
from pyswarm.worker.docker.engine.create_request import hardware_address_of
from pyswarm.worker.docker.network.engine_network import EngineNetwork
from pyswarm.worker.kernel import dumps
from pyswarm.worker.network.dns.controller import ServerActivation
from pyswarm.worker.network.firewall.metadata import request_matches
from pyswarm.worker.network.model.container_links import NetworkRequest
from pyswarm.worker.network.node import host_network

pytestmark = [pytest.mark.kernel, pytest.mark.long]

STAND_IN, STAND_IN6 = "192.0.2.80", "2001:db8::80"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RoutedNode]:
    monkeypatch.setattr(metadata_addresses, "METADATA_ADDRESSES", (STAND_IN, STAND_IN6))
    # There is no pyswarmd to start a name server.
    monkeypatch.setattr(ServerActivation, "ensure_started", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(host_network, "RESYNC_SECONDS", 3600)
    with routed_node(tmp_path) as made:
        monkeypatch.setenv("PYSWARM_ROOT", str(made.paths.root))
        ip_batch(made.lan, f"address add {STAND_IN}/32 dev lo", f"address add {STAND_IN6}/128 dev eth0 nodad")
        ip_batch(made.host, f"route add {STAND_IN}/32 via {LAN}", f"route add {STAND_IN6}/128 via {LAN6}")
        yield made


def reaches(node: RoutedNode, container: Path, address: str = STAND_IN) -> bool:
    """A blocked request must fail at once: a cloud's SDK tries the service at every start."""
    with socket_in(node.lan, "::", port=80) as server, socket_in(container, address) as client:
        server.listen()
        client.settimeout(ANSWER_SECONDS)
        status = client.connect_ex((address, 80))
    assert status in (0, errno.ECONNREFUSED)
    return status == 0


async def start_allowed(node: RoutedNode, name: str, *networks: str) -> Path:
    await node.start(name, *networks)
    node.specs[name] = replace(node.specs[name], container_spec=ContainerSpec(labels={METADATA_LABEL: "true"}))
    return await node.restart(name)


def test_the_rules_name_the_clouds_addresses_of_both_families() -> None:
    ipv4, ipv6 = request_matches()
    assert all(address in ipv4 for address in ("169.254.169.254", "168.63.129.16"))
    assert "fd00:ec2::254" in ipv6


@pytest.mark.parametrize(("network", "address"), [("bridge", STAND_IN), ("user", STAND_IN), ("user", STAND_IN6)])
def test_only_a_container_with_the_label_reaches_it_but_all_reach_dns(node: RoutedNode, network: str, address: str):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user", ipv6=True)
            web, backup = await node.start("web", network), await start_allowed(node, "backup", network)
            assert not reaches(node, web, address)
            assert reaches(node, backup, address)
            assert reaches(node, node.host, address)
            assert open_protocols(web, address, 53, node.lan, expect=True) == {"tcp", "udp"}
        async with node.worker():
            assert not reaches(node, web, address)
            assert reaches(node, backup, address)

    node.run(scenario)


def test_the_next_owner_of_an_address_does_not_inherit_its_access(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await node.create_network("user")
            await start_allowed(node, "backup", "user")
            address = node.bridge_address("backup")
            await own.leave(container_id("backup"))
            web = await node.start("web", "user")
            assert node.bridge_address("web") == address
            assert not reaches(node, web)

    node.run(scenario)


def test_a_tasks_access_changes_while_it_runs(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.start("first")
            task = Path((await node.networks.join(NetworkRequest("task"))).namespace)
            assert not reaches(node, task)
            for access in (MetadataAccess.KEPT, MetadataAccess.DENIED, MetadataAccess.ALLOWED):
                await node.networks.set_metadata_access("task", access)
                assert reaches(node, task) == (access is not MetadataAccess.DENIED)

    node.run(scenario)


@pytest.mark.parametrize("is_cloud_machine", [False, True])
def test_an_upgrade_neither_takes_nor_gives_a_running_container_access(node: RoutedNode, is_cloud_machine: bool):
    async def scenario() -> None:
        async with node.worker():
            old = await node.start("old")
        file = node.paths.own_networks / f"{container_id('old')}.json"
        stored = json.decode(file.read_bytes())
        del stored["metadata_access"]
        file.write_bytes(json.encode(stored))
        if is_cloud_machine:
            service.fence()
            node.command("nft", f"add table ip {previous_release.CLOUD_TABLE_NAME}")

        async with node.worker():
            assert reaches(node, old) == (not is_cloud_machine)
            assert reaches(node, await start_allowed(node, "backup"))
            assert previous_release.CLOUD_TABLE_NAME not in node.command("nft", "list tables")

    node.run(scenario)


@pytest.mark.parametrize("is_cloud_machine", [False, True])
def test_other_softwares_guests_are_blocked_only_where_it_has_the_join_tokens(node: RoutedNode, is_cloud_machine: bool):
    guest = node.add_neighbour("guests", 7, behind_bridge=True)

    async def scenario() -> None:
        if is_cloud_machine:
            service.fence()
        async with node.worker():
            await node.start("web")
            assert reaches(node, guest) == (not is_cloud_machine)

    node.run(scenario)


def test_a_load_balancers_probe_from_that_address_reaches_a_published_port(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            web = await node.start("web", ports=published(8080))
            with socket_in(web, "::", port=80) as server, socket_in(node.lan, NODE) as probe:
                server.listen()
                probe.settimeout(ANSWER_SECONDS)
                probe.bind((STAND_IN, 0))
                assert probe.connect_ex((NODE, 8080)) == 0

    node.run(scenario)


def test_after_a_flush_the_block_is_back_no_later_than_the_rules_that_let_replies_in(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await node.create_network("user")
            app = await node.start("app", "user")
            host = node.networks.host

            def restore_only_local_bridges() -> None:
                node.command("nft", "flush", "ruleset")
                host._side.local_bridges.tables.rewrite()
                assert is_open(app, LAN, 80, node.lan)
                assert not reaches(node, app)

            # Occupying the network's only thread keeps the worker from restoring the other tables meanwhile.
            await host._run(restore_only_local_bridges)

    node.run(scenario)


@pytest.mark.parametrize("address", [STAND_IN, STAND_IN6])
def test_on_docker_engine_only_tasks_are_blocked(node: RoutedNode, monkeypatch: pytest.MonkeyPatch, address: str):
    monkeypatch.setattr(metadata_guard, "RESYNC_SECONDS", 0.01)
    task, foreign = (
        node.add_neighbour(name, number, behind_bridge=True) for name, number in (("task", 6), ("other", 7))
    )
    ip_batch(task, f"link set eth0 address {hardware_address_of('task')}")
    for name in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
        set_sysctl(node.host, name, 1)

    async def scenario() -> None:
        network = EngineNetwork(lambda _: asyncio.sleep(0, ""), metadata_guard=metadata_guard.NftMetadataGuard())
        async with asyncio.TaskGroup() as group:
            running = group.create_task(network.run())
            await network.join(NetworkRequest("task"))
            assert (reaches(node, task, address), reaches(node, foreign, address)) == (False, True)

            node.command("nft", "flush", "ruleset")
            await eventually(lambda: metadata_guard.TABLE in dumps.tables())
            assert not reaches(node, task, address)

            await network.set_metadata_access("task", MetadataAccess.ALLOWED)
            assert reaches(node, task, address)
            assert (dumps.tables(), network.problems()) == (frozenset(), ())
            running.cancel()

    node.run(scenario)
