"""Repair of what other programs remove in the host's namespace while the worker runs, on a real kernel."""

import asyncio
import re
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.host.plan import BRIDGE
from pyswarm.worker.network.node.host_network import AttachOptions, NodeNetwork

pytestmark = [pytest.mark.kernel, pytest.mark.long]


def _delete_rule(table: str, chain: str) -> Callable[[Machine], object]:
    def delete(machine: Machine) -> None:
        first, *others = re.findall(r"[^{] # handle (\d+)", machine.nft("--handle", f"list chain {table} {chain}"))
        assert others, "the chain is not left empty"
        machine.nft(f"delete rule {table} {chain} handle {first}")

    return delete


BREAKS: dict[str, Callable[[Machine], object]] = {
    "a rule of ports": _delete_rule("ip pyswarm", "prerouting"),
    "a rule of the fence": _delete_rule("bridge pyswarm_fence", "to_gateway"),
    "a chain": lambda machine: machine.nft("flush chain ip pyswarm loopback; delete chain ip pyswarm loopback"),
    "the bridge": lambda machine: machine.ip("link", "del", BRIDGE),
    "the bridge put down": lambda machine: machine.ip("link", "set", BRIDGE, "down"),
}


def test_single_rules_and_the_bridge_are_back_after_the_next_resync(machine: Machine, tmp_path: Path):
    def state() -> tuple[list[str], list[str]]:
        rules = "".join(machine.nft(f"list table {table}") for table in ("ip pyswarm", "bridge pyswarm_fence"))
        addresses = machine.ip("-brief", "address", "show", BRIDGE).split()
        return sorted(rules.splitlines()), sorted(each for each in addresses if "/" in each and "fe80" not in each)

    async def scenario() -> None:
        network = NodeNetwork(state_file=tmp_path / "network.json", namespaces_directory=tmp_path / "netns")
        await network.start({})
        try:
            attached = await network.attach("t1", AttachOptions(blocks_icc=True, has_ipv6=True))
            await network.publish("t1", [("tcp", 8080, 80)])
            whole = state()
            with namespaces.within(attached.namespace, lambda: socket.create_server(("", 80))):
                for what, break_it in BREAKS.items():
                    break_it(machine)
                    await network.resync()
                    assert state() == whole, what
                    socket.create_connection((attached.gateway, 8080), timeout=5).close()
        finally:
            await network.remove_everything()
            await network.close()

    machine.run(lambda: asyncio.run(scenario()))


def test_the_nodes_own_changes_are_not_taken_for_damage(machine: Machine, tmp_path: Path):
    async def scenario() -> None:
        network = NodeNetwork(state_file=tmp_path / "network.json", namespaces_directory=tmp_path / "netns")
        await network.start({})
        try:
            for task_id in ("t1", "t2"):
                await network.attach(task_id)
                await network.publish(task_id, [("tcp", 8080, 80)])
            machine.nft("flush chain ip pyswarm port_tcp_8080")
            await network.resync()
            assert "numgen" in machine.nft("list table ip pyswarm")
            await network.unpublish("t2")
            handles = machine.nft("--handle", "list table ip pyswarm")
            for _ in range(3):  # libnftables is given up meanwhile
                await network.resync()
            assert machine.nft("--handle", "list table ip pyswarm") == handles
            await network.publish("t2", [("tcp", 8080, 80)])
            assert "numgen" in machine.nft("list table ip pyswarm")
        finally:
            await network.remove_everything()
            await network.close()

    machine.run(lambda: asyncio.run(scenario()))
