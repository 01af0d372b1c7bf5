"""An IPv4-mapped IPv6 address counts as its IPv4 address on every Python."""

from ipaddress import ip_address

import pytest

from pyswarm.agent_runtime.image.registry.proxies import proxy_for
from pyswarm.agent_runtime.image.registry.transport import uses_plain_http
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.common.values.resolv_conf import is_on_loopback


@pytest.mark.parametrize(
    ("text", "address"), [("::ffff:0.0.0.0", "0.0.0.0"), ("::ffff:a00:1", "10.0.0.1"), ("::1", "::1"), ("1.2.3.4",) * 2]
)
def test_only_a_mapped_address_changes(text: str, address: str) -> None:
    assert unmapped_address(text) == ip_address(address)


def test_a_mapped_loopback_address_is_loopback() -> None:
    assert is_on_loopback("::ffff:127.0.0.53")
    assert uses_plain_http("[::ffff:127.0.0.1]:5000", insecure=())
    assert proxy_for("http://[::ffff:127.0.0.1]/", {"HTTP_PROXY": "proxy.test"}) is None
