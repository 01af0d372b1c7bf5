"""What is set through rtnetlink is what the kernel returns afterwards."""

import errno
import socket
from collections.abc import Iterator

import pytest
from lib.network.machine import Machine

from pyswarm.worker.kernel import rtnetlink
from pyswarm.worker.kernel.rtnetlink import EXISTS, NOT_FOUND, Address, Route, RtnetlinkSocket, Rule

pytestmark = pytest.mark.kernel


@pytest.fixture
def netlink(machine: Machine) -> Iterator[RtnetlinkSocket]:
    with machine.run(RtnetlinkSocket) as made:
        made.execute([rtnetlink.new_bridge("link", "02:00:00:00:00:01")])
        yield made


def test_routes_are_read_back_as_they_were_put_and_go_when_they_are_deleted(netlink: RtnetlinkSocket) -> None:
    link = netlink.existing_link("link").ifindex
    netlink.execute([rtnetlink.link_up(rtnetlink.LOOPBACK_INDEX)])
    routes = {
        Route("0.0.0.0", 0, link, "240.0.0.2", is_on_link=True, mtu=1300, table=7000, protocol=99),
        Route("10.0.0.5", 32, link, table=7000, metric=5),
        Route("10.1.0.0", 16, table=7000, kind=rtnetlink.UNREACHABLE),
        Route("fd00::5", 128, link, "fe80::2", mtu=1300, table=7000),
    }
    assert netlink.routes(7000) == []
    netlink.execute([rtnetlink.put_route(route) for route in routes])
    assert set(netlink.routes(7000)) == routes
    netlink.execute([rtnetlink.del_route(route) for route in routes])
    netlink.execute([rtnetlink.del_route(route) for route in routes], accept=NOT_FOUND)
    assert netlink.routes(7000) == []


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_a_rule_is_there_once_however_often_it_is_added(netlink: RtnetlinkSocket, family: int) -> None:
    rule = Rule(family, priority=90, table=7000, mark=0x100, mask=0xF00)
    netlink.execute([rtnetlink.new_rule(rule)] * 2, accept=EXISTS)
    assert netlink.rules(family).count(rule) == 1
    netlink.execute([rtnetlink.del_rule(rule)])
    assert rule not in netlink.rules(family)


def test_an_address_can_come_without_a_route_to_its_subnet(netlink: RtnetlinkSocket) -> None:
    link = netlink.existing_link("link").ifindex
    given = {Address(link, "10.0.0.5", 20), Address(link, "fd00::5", 64)}
    netlink.execute([rtnetlink.new_address(*address, has_route=False) for address in given])
    assert given <= set(netlink.addresses())
    assert not {route.destination for route in netlink.routes()} & {"10.0.0.0", "fd00::"}


def test_thousands_of_requests_may_all_be_refused(netlink: RtnetlinkSocket) -> None:
    link = netlink.existing_link("link").ifindex
    requests = [rtnetlink.new_route(Route(f"10.0.{n // 256}.{n % 256}", 32, link)) for n in range(1000)]
    netlink.execute(requests[300:])
    with pytest.raises(OSError, match="rtnetlink request 301") as refused:
        netlink.execute(requests)
    assert refused.value.errno == errno.EEXIST
    assert sum(route.prefix_length == 32 for route in netlink.routes()) == 1000
