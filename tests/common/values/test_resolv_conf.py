"""Finding the host's loopback DNS server in resolv.conf."""

import pytest

from pyswarm.common.values.resolv_conf import loopback_resolver


@pytest.mark.parametrize(("resolv_conf", "found"), [
    pytest.param("nameserver 127.0.0.1\n", "127.0.0.1", id="dnsmasq, unbound and the like"),
    pytest.param("# one\nnameserver 10.0.0.2\nnameserver 127.0.2.1\n", "127.0.2.1", id="beside another"),
    pytest.param("options edns0\nnameserver ::1\n", "127.0.0.1", id="by IPv6"),
    pytest.param("nameserver 10.0.0.2\nnameserver nonsense\nnameserver\n", "", id="nowhere"),
])  # fmt: skip
def test_the_resolver_on_the_loopback(resolv_conf: str, found: str) -> None:
    assert loopback_resolver(resolv_conf) == found
