"""Containers are reached, and reach others, whatever other firewalls the host has and however those are reloaded."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from lib.network.machine import Machine
from lib.util.timeouts import eventually

from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.host.plan import BRIDGE
from pyswarm.worker.network.node import host_network
from pyswarm.worker.network.node.host_network import NodeNetwork

pytestmark = [pytest.mark.kernel, pytest.mark.long]


def _reaches(from_: Path, address: str, port: int) -> bool:
    try:
        namespaces.create_and_run(from_, lambda: socket.create_connection((address, port), timeout=0.3).close())
    except OSError:
        return False
    return True


@asynccontextmanager
async def _running_network(directory: Path) -> AsyncIterator[NodeNetwork]:
    network = NodeNetwork(state_file=directory / "network.json", namespaces_directory=directory / "netns")
    await network.start({})
    keeping = asyncio.create_task(network.run())
    yield network
    await network.remove_everything()
    keeping.cancel()
    await asyncio.wait({keeping})
    await network.close()


@pytest.fixture(autouse=True)
def _frequent_resync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_network, "RESYNC_SECONDS", 0.01)


def test_container_traffic_passes_a_firewall_that_drops_forwarded_packets(
    machine: Machine, outside: Path, tmp_path: Path
):
    """As on every machine with Docker or ufw."""

    async def scenario() -> None:
        for is_restarted in (False, True):
            network = NodeNetwork(state_file=tmp_path / "network.json", namespaces_directory=tmp_path / "netns")
            await network.start({})
            if not is_restarted:
                await network.close()
        attachment = await network.attach("t1")
        await network.publish("t1", [("tcp", 8080, 80)])
        inside = attachment.namespace
        task = namespaces.create_and_run(inside, lambda: socket.create_server((attachment.address, 80)))
        with task, namespaces.create_and_run(outside, lambda: socket.create_server(("10.9.0.2", 90))):
            await eventually(lambda: _reaches(inside, "10.9.0.2", 90))
            await eventually(lambda: _reaches(outside, "10.9.0.1", 8080))
            machine.ip("route", "add", "172.30.0.0/16", "via", "10.9.0.1", namespace=outside)
            assert not _reaches(outside, attachment.address, 80), "its port is not published at this address"
        assert machine.iptables("-S", "FORWARD").count(BRIDGE) == 2
        await network.remove_everything()
        await network.close()

    machine.iptables("-P", "FORWARD", "DROP")
    machine.run(lambda: asyncio.run(scenario()))
    assert machine.iptables("-S", "FORWARD").splitlines() == ["-P FORWARD DROP"]


def test_ports_answer_again_after_the_hosts_own_rules_were_reloaded(machine: Machine, tmp_path: Path):
    """`systemctl restart nftables` begins with `flush ruleset`."""

    async def scenario() -> None:
        async with _running_network(tmp_path) as network:
            await network.attach("t1")
            await network.publish("t1", [("tcp", 8080, 80)])
            machine.nft("flush", "ruleset")
            await eventually(lambda: "tcp . 8080 : 172.30.0.2 . 80" in machine.nft("list", "ruleset"))
            await network.remove_everything()
            # It looks once more.
            await network.resync()
            assert "pyswarm" not in machine.nft("list", "ruleset"), "not after the node has left its cluster"

    machine.run(lambda: asyncio.run(scenario()))


FIREWALLD = """
table inet firewalld {
  chain filter_FORWARD {
    type filter hook forward priority 10; policy accept;
    ct state established,related accept
    ct status dnat accept
    jump filter_FORWARD_ZONES
    reject with icmpx admin-prohibited
  }
  chain filter_FORWARD_ZONES { }
}
"""
"""What firewalld 1.3 does with what is forwarded, in short."""

FIREWALL_CMD = f"""#!/bin/sh
case "$*" in
  "--zone=trusted --add-interface={BRIDGE}") nft add rule inet firewalld filter_FORWARD_ZONES iifname {BRIDGE} accept ;;
  "--zone=trusted --remove-interface={BRIDGE}") nft flush chain inet firewalld filter_FORWARD_ZONES ;;
  *) exit 2 ;;
esac
"""


def _flushed(machine: Machine) -> None:
    """As `netfilter-persistent` does: our own table stays."""
    machine.iptables("-P", "FORWARD", "DROP")
    machine.iptables("-F", "FORWARD")


def _reloaded(machine: Machine) -> None:
    """As `firewall-cmd --reload` does, which drops the runtime configuration."""
    machine.nft(f"add table inet firewalld; delete table inet firewalld; {FIREWALLD}")


@pytest.mark.parametrize("reload_firewall", [_flushed, _reloaded])
def test_containers_reach_the_outside_again_after_another_firewall_was_reloaded(
    machine: Machine,
    outside: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    reload_firewall: Callable[[Machine], None],
):
    """They were cut off until the worker was started again."""
    (tmp_path / "firewall-cmd").write_text(FIREWALL_CMD)
    (tmp_path / "firewall-cmd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")

    async def scenario() -> None:
        async with _running_network(tmp_path) as network:
            inside = (await network.attach("t1")).namespace
            for _ in range(2):
                reload_firewall(machine)
                await eventually(lambda: _reaches(inside, "10.9.0.2", 90))

    reload_firewall(machine)
    with namespaces.create_and_run(outside, lambda: socket.create_server(("10.9.0.2", 90))):
        machine.run(lambda: asyncio.run(scenario()))
    assert BRIDGE not in machine.nft("list", "ruleset"), "no firewall is left with a rule of ours"
