"""Trusted proxies and the proxy's ports, through the API."""

from typing import Any

import pytest
from lib.routes.route_api import RouteApi, publishing, routed

from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.proto.errors import AlreadyExists, InvalidArgument
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.routes import PROXY_NAME


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"trusted_proxies": ["0.0.0.0/0"]}, "claim any address"),
        ({"trusted_proxies": ["2000::/3"]}, "claim any address"),
        ({"trusted_proxies": ["::/64"]}, "IPv4 addresses in IPv6 notation"),
        ({"trusted_proxies": ["240.0.0.0/18"]}, "routing mesh"),
        ({"trusted_proxies": ["10.0.0.1\n0.0.0.0/0"]}, "not an IP address"),
        ({"trusted_proxies": ["10.0.0.1\n"]}, "10.0.0.1/32"),
        ({"accepts_proxy_protocol": True}, "only from trusted proxies"),
        ({"http_port": 443}, "share port 443"),
        ({"https_port": 65536}, "not between"),
        ({"https_port": 2377}, "pyswarm itself"),
    ],
)
async def test_unsafe_settings_are_refused(fields: dict[str, Any], cause: str) -> None:
    api = await RouteApi.start()
    with pytest.raises(InvalidArgument) as error:
        await api.update_proxy(**fields)
    assert cause in f"{error.value.message} {error.value.remedy}"


async def test_trusting_the_clusters_own_addresses_is_a_warning() -> None:
    api = await RouteApi.start()
    node_address = api.store.view.find(Node, "p2").description.data_path.address
    assert not (await api.update_proxy(trusted_proxies=["203.0.113.0/24", "fc00::/8"])).warnings
    for network, subject in ((f"{node_address}/32", "(node "), ("172.16.0.0/12", "bridge")):
        (warning,) = (await api.update_proxy(trusted_proxies=[network])).warnings
        assert subject in warning


async def test_the_proxy_gives_its_ports_to_another_service_and_takes_them_back() -> None:
    api = await RouteApi.start()
    await api.create(routed("shop_web", "shop.test"))
    await api.reconcile()
    with pytest.raises(AlreadyExists) as error:
        await api.create(publishing("edge_lb", 80))
    assert "--http-port" in error.value.remedy

    assert (await api.update_proxy(http_port=8080, https_port=8443)).subnet.endswith("/16")
    await api.create(publishing("edge_lb", 80))
    await api.reconcile()
    assert [(p.published_port, p.target_port) for p in api.service(PROXY_NAME).ports] == [(8080, 80), (8443, 443)]
    assert (await api.list_routes()).routes[0].published_port == 8443
    with pytest.raises(AlreadyExists, match="routes need port 8443"):
        await api.create(publishing("edge_other", 8443))

    with pytest.raises(AlreadyExists, match=r"cannot move to port 80/tcp.*edge_lb"):
        await api.update_proxy(http_port=0)
    await api.remove("edge_lb")
    await api.update_proxy(http_port=0, https_port=0)
    await api.reconcile()
    assert [port.published_port for port in api.service(PROXY_NAME).ports] == [80, 443]


async def test_a_host_without_a_certificate_is_neither_redirected_nor_served_over_http() -> None:
    api = await RouteApi.start()
    await api.create(routed("shop_web", "shop.example"))
    await api.reconcile()
    files = proxy_files(api.store.view)
    assert files["http.map"].startswith(b"shop.example/ uncertified/")
    assert b" shop.example\n" in files["uncertified.list"]
