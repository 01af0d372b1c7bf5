"""The proxy variables, resolv.conf and hosts file that a lab's hosts get from the machine."""

import pytest

from pyswarm.agent_runtime.image.registry.proxies import proxy_for
from pyswarm.deploy.lab.uplink.machine_settings import hosts_file, proxy_variables, resolv_conf


@pytest.mark.parametrize("spell", [str.lower, str.upper])
def test_hosts_use_the_proxy_except_for_the_lab_and_the_users_exceptions(spell):
    variables, warnings = proxy_variables({spell("http_proxy"): "proxy.test:3128", spell("no_proxy"): ".corp.test"})
    assert warnings == []
    assert proxy_for("http://images.test/", variables) == "http://proxy.test:3128"
    for host in ("registry:5000", "10.77.2.1", "images.corp.test"):
        assert proxy_for(f"http://{host}/", variables) is None


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "[::1]", "0.0.0.0", "[broken", ""])
def test_an_unusable_proxy_is_named_without_its_password(host):
    variables, (warning,) = proxy_variables({"https_proxy": f"http://me:secret@{host}:3128"})
    assert variables == {}
    assert "HTTPS_PROXY" in warning
    assert "secret" not in warning


def test_the_gateway_replaces_resolvers_that_a_host_cannot_reach():
    text = "# comment\r\nnameserver 127.0.0.53\r\nnameserver fe80::1%wlan0\r\nnameserver\t10.0.0.2\r\nsearch corp.test"
    assert resolv_conf(text) == "nameserver 10.77.0.1\nnameserver 10.0.0.2\nsearch corp.test\n"
    assert resolv_conf("") == "nameserver 10.77.0.1\n"


def test_hosts_know_the_machines_names_unless_the_lab_has_them():
    machines = "127.0.1.1 laptop\n\n0.0.0.0 ads.test\n10.0.0.5\tregistry nas # at home\n10.0.0.6 registry\n#10.0.0.7 a"
    assert hosts_file("10.77.0.1 registry\n", machines) == "10.77.0.1 registry\n10.0.0.5 nas\n"
