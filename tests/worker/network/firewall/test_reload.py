"""Containers stay closed when the machine's ruleset is flushed or reloaded, with or without a worker."""

import pytest
from lib.network.firewall_probes import is_closed, is_open
from lib.network.routed_node import LAN, NODE, PRIVATE, RoutedNode, container_id, published
from lib.util.timeouts import eventually

from pyswarm.worker.kernel import dumps, tc_filters
from pyswarm.worker.network.firewall import fail_closed
from pyswarm.worker.network.firewall.rules import TABLE
from pyswarm.worker.network.host.plan import BRIDGE
from pyswarm.worker.network.node import host_network

pytestmark = [pytest.mark.kernel, pytest.mark.long]


def has_tc_filter(node: RoutedNode) -> bool:
    return fail_closed.NAME in node.command("tc", "filter", "show", "dev", BRIDGE, "egress")


@pytest.mark.parametrize("mark_bit", [4, 31])
def test_a_flush_while_no_worker_runs_opens_no_container(node: RoutedNode, mark_bit: int):
    async def scenario() -> None:
        async with node.worker(mesh_mark_bit=5):
            await node.create_network("user", ipv6=True)
            web = await node.start("web", "user", ports=published(8080))
        async with node.worker(mesh_mark_bit=mark_bit):
            addresses = [node.bridge_address("web", ipv6=ipv6) for ipv6 in (False, True)]
        assert is_open(node.lan, NODE, 8080, web, 80)
        node.command("nft", "flush", "ruleset")
        for address in addresses:
            assert is_closed(node.lan, address, 80, web)
            assert is_open(node.host, address, 80, web)
        async with node.worker():
            assert is_open(node.lan, NODE, 8080, web, 80)

    node.run(scenario)


def test_a_flush_is_repaired_without_waiting_for_the_periodic_check(node: RoutedNode, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(host_network, "RESYNC_SECONDS", 3600)

    async def scenario() -> None:
        async with node.worker():
            await node.start("web", ports=published(8080))
            await node.wait_for_ruleset_monitor()
            tables = dumps.tables()
            for _ in range(2):
                node.command("nft", "flush", "ruleset")
                await eventually(lambda: dumps.tables() >= tables)
            # If the second flush interrupted the first repair, a table lacks rules until the next one.
            await eventually(lambda: is_closed(node.lan, PRIVATE, 80, node.private))

    node.run(scenario)


def test_a_saved_ruleset_does_not_bring_back_a_port_that_was_closed(node: RoutedNode):
    """`nft list ruleset > /etc/nftables.conf` saves our tables too, and the address has a new owner by the reload."""

    async def scenario() -> None:
        async with node.worker() as own:
            await node.start("old", ports=published(8080))
            saved = node.command("nft", "list", "ruleset")
            await own.leave(container_id("old"))
            new = await node.start("new", ports=published(8081))
            node.command("nft", "-f", "-", input=f"flush ruleset\n{saved}")
            await node.periodic_check()
            assert is_closed(node.lan, NODE, 8080, new, 80)
            assert is_open(node.lan, NODE, 8081, new, 80)

    node.run(scenario)


def test_the_periodic_check_restores_the_table_and_the_tc_filter(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            web = await node.start("web")
            for damage in (
                f"nft flush chain {TABLE} to_containers",
                f"nft add table {TABLE} {{ flags dormant ; }}",
                f"tc filter del dev {BRIDGE} egress",
                f"tc qdisc del dev {BRIDGE} clsact",
                f"ip link del {BRIDGE}",
            ):
                node.command(*damage.split())
                await node.periodic_check()
                assert has_tc_filter(node), damage
                assert is_closed(node.lan, node.bridge_address("web"), 80, web), damage
                assert is_open(web, LAN, 80, node.lan), damage

    node.run(scenario)


def test_the_table_alone_protects_where_the_kernel_refuses_ebpf(node: RoutedNode, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(tc_filters, "_SYS_BPF", -1)

    async def scenario() -> None:
        async with node.worker():
            web = await node.start("web", ports=published(8080))
            assert not has_tc_filter(node)
            assert is_open(node.lan, NODE, 8080, web, 80)
            assert is_closed(node.lan, node.bridge_address("web"), 80, web)

    node.run(scenario)


def test_the_tc_filter_is_removed_while_a_flowtable_bypasses_the_marking_rule(
    node: RoutedNode, monkeypatch: pytest.MonkeyPatch
):
    async def scenario() -> None:
        async with node.worker():
            await node.start("web")
            for has_flowtables in (True, False):
                monkeypatch.setattr(dumps, "has_flowtables", lambda answer=has_flowtables: answer)
                node.command("nft", "add", "table", "inet", f"changed{has_flowtables}")
                await node.periodic_check()
                assert has_tc_filter(node) != has_flowtables

    node.run(scenario)
