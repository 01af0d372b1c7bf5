"""Addresses and rules, as values."""

import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.proto.errors import ResourceExhausted
from pyswarm.worker.kernel.conntrack_entry import ConntrackEntry
from pyswarm.worker.kernel.routes import parse
from pyswarm.worker.network.host.ipam import SUBNETS, choose_subnet, claim, gateway_of
from pyswarm.worker.network.host.plan import IPV4, hardware_address_of, host_link
from pyswarm.worker.network.host.ports import OpenPorts, Target, is_stale, opened, table_of

SUBNET = ipaddress.IPv4Network("172.30.0.0/16")


@given(st.sets(st.integers(2, 60)))
def test_the_lowest_free_address_is_claimed(taken):
    used = {f"t{n}": str(SUBNET.network_address + n) for n in taken}
    expected = next(n for n in range(2, 100) if n not in taken)
    assert claim(SUBNET, used) == str(SUBNET.network_address + expected)


def test_a_full_subnet_raises():
    small = ipaddress.IPv4Network("10.0.0.0/29")
    used = [str(small.network_address + n) for n in range(2, 7)]
    with pytest.raises(ResourceExhausted, match="subnet"):
        claim(small, used)
    assert gateway_of(small) == "10.0.0.1"


ROUTES = """Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
eth0\t00000000\t0100200A\t0003\t0\t0\t0\t00000000\t0\t0\t0
tun0\t00000000\t0100200A\t0003\t0\t0\t0\t00000080\t0\t0\t0
eth0\t00011EAC\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
"""


def test_containers_get_a_subnet_that_overlaps_none_of_the_hosts_routes():
    """A cloud's network may be 172.30.0.0/16: the bridge would take the other nodes away from this one."""
    present = parse(ROUTES)
    assert present == [("eth0", ipaddress.IPv4Network("172.30.1.0/24"))], "the ways to everything are to no network"
    routed = [route.network for route in present]
    assert choose_subnet(None, []) == SUBNET
    assert choose_subnet(None, routed) == SUBNETS[1]
    assert choose_subnet(SUBNET, routed) == SUBNET, "containers are there already"
    assert choose_subnet(None, SUBNETS) == SUBNET, "none is better"


def test_a_port_that_opens_costs_one_line_however_many_are_open():
    ports = OpenPorts()
    ports.change(
        removed=frozenset(), added=opened([("tcp", n, n) for n in range(1, 2000)], "172.30.0.2", has_ipv6=False)
    )
    script = ports.change(removed=frozenset(), added=opened([("tcp", 8080, 80)], "172.30.0.3", has_ipv6=False))
    assert script == "add element ip pyswarm single { tcp . 8080 : 172.30.0.3 . 80 }\n"


def test_the_same_ports_make_the_same_rules_in_any_order():
    def rules(addresses: str) -> str:
        ports = OpenPorts()
        for last in addresses:
            added = opened([("udp", 53, 53), ("tcp", 80 + int(last), 80)], f"172.30.0.{last}", has_ipv6=False)
            ports.change(removed=frozenset(), added=added)
        return ports.table_script(table_of(IPV4), IPV4, "")

    assert rules("234") == rules("432")


def test_link_names_fit_the_kernels_limit_and_addresses_are_stable():
    assert len(host_link("a" * 25)) <= 15
    assert hardware_address_of("172.30.0.1") == "02:42:ac:1e:00:01"


@pytest.mark.parametrize(
    ("flow", "expected"),
    [
        pytest.param(ConntrackEntry("10.0.0.1", 53, "172.30.0.2", 5353), False, id="its task has the port"),
        pytest.param(ConntrackEntry("10.0.0.1", 53, "172.30.0.9", 5353), True, id="its task is gone"),
        pytest.param(ConntrackEntry("10.0.0.1", 99, "172.30.0.2", 5353), True, id="its task has another port"),
        pytest.param(ConntrackEntry("10.0.0.1", 53, "10.0.0.1", 53), True, id="no task had the port when it began"),
        pytest.param(ConntrackEntry("10.0.0.1", 99, "10.0.0.1", 99), False, id="a program of the machine has the port"),
        pytest.param(ConntrackEntry("9.9.9.9", 53, "9.9.9.9", 53), False, id="a task asks the world"),
        pytest.param(ConntrackEntry("172.30.0.9", 53, "172.30.0.9", 53), False, id="tasks talk to each other"),
        pytest.param(ConntrackEntry("10.0.0.1", 53, "192.168.1.4", 53), False, id="another's rule has dealt it"),
    ],
)
def test_a_udp_flow_is_stale_when_no_task_with_the_port_receives_it(flow, expected):
    targets = [Target("172.30.0.2", 5353)] if flow.port == 53 else []
    assert is_stale(flow, targets, [SUBNET], "10.0.0.1".__eq__) is expected
