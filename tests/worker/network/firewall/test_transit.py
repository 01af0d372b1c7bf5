"""Enabling IP forwarding for containers does not make a machine a router, and does not break one that was."""

import pytest
from lib.network.firewall_probes import is_closed, is_open
from lib.network.mesh_machines import set_sysctl
from lib.network.routed_node import LAN, LAN6, NODE, PRIVATE, PRIVATE6, RoutedNode, container_id

from pyswarm.worker.network.firewall.ip_forwarding import EnabledBy, enabled_by

NONE, PYSWARM, OTHERS = EnabledBy.NONE, EnabledBy.PYSWARM, EnabledBy.OTHERS
SYSCTLS = ("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding")


@pytest.mark.parametrize(
    ("previous", "is_enabled", "is_needed", "expected"),
    [
        pytest.param(None, True, True, OTHERS, id="enabled before the first worker"),
        pytest.param(None, False, True, NONE, id="disabled before the first worker"),
        pytest.param(NONE, True, True, PYSWARM, id="enabled for containers"),
        pytest.param(NONE, True, False, OTHERS, id="enabled while no container needs it"),
        pytest.param(PYSWARM, True, False, PYSWARM, id="the containers that needed it are gone"),
        pytest.param(OTHERS, False, True, NONE, id="the administrator disabled it"),
    ],
)
def test_forwarding_is_attributed_to_the_program_that_enabled_it(
    previous: EnabledBy | None, is_enabled: bool, is_needed: bool, expected: EnabledBy
):
    assert enabled_by(previous, is_enabled=is_enabled, is_needed=lambda: is_needed) is expected


async def start_dual_stack_container(node: RoutedNode) -> None:
    await node.create_network("user", ipv6=True)
    await node.start("web", "user")
    assert node.command("sysctl", "-n", *SYSCTLS).split() == ["1", "1"]


def routes(node: RoutedNode) -> bool:
    return all(is_open(node.lan, address, 80, node.private) for address in (PRIVATE, PRIVATE6))


def does_not_route(node: RoutedNode) -> bool:
    return all(is_closed(node.lan, address, 80, node.private) for address in (PRIVATE, PRIVATE6))


@pytest.mark.long
@pytest.mark.kernel
def test_a_host_does_not_become_a_router_unless_the_setting_allows_it(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker():
            await start_dual_stack_container(node)
            assert does_not_route(node)
        async with node.worker(ip_forward_no_drop=True):
            assert routes(node)
        async with node.worker() as own:
            assert does_not_route(node), "a later worker knows who enabled forwarding"
            await own.leave(container_id("web"))
            await node.networks.remove_everything()
        assert node.command("sysctl", "-n", *SYSCTLS).split() == ["0", "0"]
        assert node.command("nft", "list", "ruleset").count("pyswarm") == 0

    node.run(scenario)


@pytest.mark.long
@pytest.mark.kernel
def test_a_router_stays_one_until_its_administrator_disables_forwarding(node: RoutedNode):
    async def scenario() -> None:
        node.command("sysctl", *(f"{name}=1" for name in SYSCTLS))
        async with node.worker():
            await start_dual_stack_container(node)
            assert routes(node)
        async with node.worker():
            assert routes(node)
            inside = node.networks.host.namespace_of(container_id("web"))
            assert is_closed(node.lan, node.bridge_address("web"), 80, inside)
            set_sysctl(node.host, "ipv4/ip_forward", 0)
            await node.periodic_check()
            set_sysctl(node.host, "ipv4/ip_forward", 1)  # as the check does, for the containers
            await node.periodic_check()
            assert is_closed(node.lan, PRIVATE, 80, node.private)
            assert is_open(node.lan, PRIVATE6, 80, node.private)

    node.run(scenario)


@pytest.mark.long
@pytest.mark.kernel
def test_guests_of_software_that_starts_later_keep_their_forwarding(node: RoutedNode):
    async def scenario() -> None:
        async with node.worker() as own:
            await start_dual_stack_container(node)
            docker = node.add_neighbour("docker0", 6, behind_bridge=True)
            libvirt = node.add_neighbour("virbr1", 5, behind_bridge=True)
            for protocol in ("tcp", "udp"):
                rule = f"-t nat -A PREROUTING -p {protocol} --dport 90 -j DNAT --to 10.6.0.2:80"
                node.command("iptables", *rule.split())
            assert all(is_open(guest, address, 80, node.lan) for guest in (docker, libvirt) for address in (LAN, LAN6))
            assert is_open(node.lan, NODE, 90, docker, 80), "a port that the other engine published"
            assert is_closed(node.lan, "10.6.0.2", 80, docker)
            assert is_open(node.lan, "10.5.0.2", 80, libvirt), "a routed network of libvirt"
            await own.leave(container_id("web"))
            await node.networks.remove_everything()
        assert is_open(docker, LAN, 80, node.lan)

    node.run(scenario)
