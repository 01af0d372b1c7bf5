"""A node finds out by probing whether its other firewalls forward containers' packets."""

import asyncio
import socket
import subprocess
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.worker.kernel import namespaces
from pyswarm.worker.network.node.host_network import NodeNetwork

pytestmark = [pytest.mark.kernel, pytest.mark.long]

WALL = "nft 'table inet wall {{ chain c {{ type filter hook forward priority 0; policy drop; {} }}; }}'"
REPLIES = "ct state established,related accept;"
OUTBOUND = 'iifname "pyswarm0" oifname "uplink" accept;'
PORTS = "ct status dnat accept;"
NFT_REMEDY = WALL.format(f'iifname "pyswarm0" accept; {PORTS} {REPLIES}')


def _shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def _reaches(namespace: Path, address: str, port: int) -> bool:
    try:
        namespaces.within(namespace, lambda: socket.create_connection((address, port), timeout=0.2).close())
    except OSError:
        return False
    return True


async def _report(network: NodeNetwork) -> str:
    await network.resync()
    await network.check_forwarding()
    return " ".join(problem.what for problem in (*network.forwarding_failures(), *network.problems()))


@pytest.mark.parametrize(
    ("firewall", "passes", "remedy"),
    [
        ("iptables -P FORWARD DROP", (True, True), ""),
        (WALL.format(REPLIES + OUTBOUND + PORTS), (True, True), ""),
        (WALL.format(""), (False, False), NFT_REMEDY),
        (WALL.format(REPLIES + OUTBOUND), (True, False), NFT_REMEDY),
        (WALL.format(REPLIES + PORTS), (False, True), NFT_REMEDY),
        ("iptables -I FORWARD -j REJECT", (False, False), "iptables -P FORWARD DROP; iptables -D FORWARD -j REJECT"),
        ("iptables-legacy -A FORWARD -j DROP", (False, False), "iptables-legacy -F FORWARD"),
    ],
    ids=["policy", "nft-open", "nft-drop", "nft-no-ports", "nft-no-outbound", "reject", "legacy"],
)
def test_the_report_agrees_with_real_connections_and_ends_with_the_remedy(
    machine: Machine, outside: Path, tmp_path: Path, firewall: str, passes: tuple[bool, bool], remedy: str
):
    if "legacy" in firewall and not Path("/proc/net/ip_tables_names").exists():
        pytest.skip("the kernel lacks ip_tables, or has not loaded it")

    async def scenario() -> None:
        network = NodeNetwork(state_file=tmp_path / "network.json", namespaces_directory=tmp_path / "netns")
        await network.start({})
        inside = (await network.attach("t1")).namespace
        await network.publish("t1", [("tcp", 8080, 80)])

        def connections() -> tuple[bool, bool]:
            return _reaches(inside, "10.9.0.2", 90), _reaches(outside, "10.9.0.1", 8080)

        try:
            with namespaces.within(inside, lambda: socket.create_server(("", 80))):
                assert await _report(network) == ""
                _shell(firewall)
                assert await _report(network) == "", "one failure may be a reload"
                report = await _report(network)
                assert ("outbound" not in report, "published" not in report) == connections() == passes
                assert bool(network.forwarding_failures()) == (not any(passes))
                _shell(remedy)
                assert (await _report(network), connections()) == ("", (True, True))
            assert "probe" not in machine.nft("list", "ruleset") + machine.ip("link")
        finally:
            await network.remove_everything()
            await network.close()

    machine.ip("route", "replace", "default", "via", "10.9.0.2")
    machine.run(lambda: Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("1"))
    with namespaces.within(outside, lambda: socket.create_server(("10.9.0.2", 90))):
        machine.run(lambda: asyncio.run(scenario()))


def test_a_node_without_containers_or_routes_reports_it_and_probes_again_only_after_a_change(
    machine: Machine, tmp_path: Path
):
    def new_link_index(name: str) -> int:
        machine.ip("link", "add", name, "type", "bridge")
        return socket.if_nametoindex(name)

    async def scenario() -> None:
        network = NodeNetwork(state_file=tmp_path / "network.json", namespaces_directory=tmp_path / "netns")
        await network.start({})
        try:
            await _report(network)
            await _report(network)
            index = new_link_index("before")
            assert "outbound connections and published ports" in await _report(network)
            assert new_link_index("after") == index + 1
        finally:
            await network.remove_everything()
            await network.close()

    machine.iptables("-A", "FORWARD", "-j", "REJECT")
    machine.run(lambda: asyncio.run(scenario()))
