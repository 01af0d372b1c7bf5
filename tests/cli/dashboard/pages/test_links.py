"""Links to published ports and routes lead to where the user's browser reaches them."""

import re

import pytest
from lib.monitoring import dashboard_samples as samples
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages import needs, parse_url, render
from pyswarm.cli.dashboard.records import PortAccess, RoutesQuery
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, PortConfig
from pyswarm.proto.model.states import PublishMode

SERVICE_PAGES = ("/services", "/services/shop_web")
INGRESS = PortConfig(target_port=80, published_port=8090)
ROUTE = Route("shop.localhost", "", 80)


def page_html(url: str, access: PortAccess, endpoints: EndpointSpec) -> str:
    """Render a page of a cluster whose only service has these endpoints, and whose HTTPS port is 8443."""
    cluster = samples.healthy_cluster()
    (row,) = (row for row in cluster.view.services.values() if row.service.spec.name == "shop_web")
    service = replace(row.service, ports=endpoints.ports, spec=replace(row.service.spec, endpoint_spec=endpoints))
    view = replace(cluster.view, services={service.id: replace(row, service=service)}, port_access=access)
    reports = tuple(RouteReport(route, service.id, "shop_web", published_port=8443) for route in endpoints.routes)
    request = parse_url(url)
    view = replace(cluster, view=view, routes=RouteOverview(reports)).view_for(request)
    return "".join(render(view, request).fragments.values())


def links(url: str, access: PortAccess, endpoints: EndpointSpec) -> list[str]:
    return re.findall(r'href="(http[^"]*)"', page_html(url, access, endpoints))


@pytest.mark.parametrize("url", SERVICE_PAGES)
def test_a_port_is_on_a_node_or_for_a_lab_on_the_loopback(url: str) -> None:
    assert links(url, "nodes", EndpointSpec(ports=(INGRESS,))) == ["http://10.0.0.2:8090/"]
    assert links(url, "lab", EndpointSpec(ports=(INGRESS,))) == ["http://127.0.0.1:8090/"]


@pytest.mark.parametrize(
    "port", [replace(INGRESS, publish_mode=PublishMode.HOST), replace(INGRESS, host_ip="127.0.0.1")]
)
def test_only_a_lab_forwards_ports_in_host_mode_and_on_the_nodes_loopback(port: PortConfig) -> None:
    assert links("/services", "lab", EndpointSpec(ports=(port,))) == ["http://127.0.0.1:8090/"]
    assert links("/services", "nodes", EndpointSpec(ports=(port,))) == []


@pytest.mark.parametrize("url", [*SERVICE_PAGES, "/routes"])
@pytest.mark.parametrize("access", ["nodes", "lab"])
def test_a_route_has_the_port_of_the_proxy(url: str, access: PortAccess) -> None:
    assert links(url, access, EndpointSpec(routes=(ROUTE,))) == ["https://shop.localhost:8443"]


def test_a_labs_route_says_if_it_needs_an_entry_in_the_hosts_file() -> None:
    public = EndpointSpec(routes=(replace(ROUTE, host="shop.example"),))
    assert "/etc/hosts" in page_html("/routes", "lab", public)
    assert "/etc/hosts" not in page_html("/routes", "nodes", public)
    assert "/etc/hosts" not in page_html("/routes", "lab", EndpointSpec(routes=(ROUTE,)))


@pytest.mark.parametrize("url", [*SERVICE_PAGES, "/routes"])
def test_a_sealed_lab_has_no_links_and_says_why(url: str) -> None:
    endpoints = EndpointSpec(ports=(INGRESS,), routes=(ROUTE,))
    assert links(url, "sealed lab", endpoints) == []
    assert "The lab is sealed" in page_html(url, "sealed lab", endpoints)


@pytest.mark.parametrize("url", SERVICE_PAGES)
def test_services_without_routes_do_not_ask_for_them(url: str) -> None:
    assert not any(isinstance(query, RoutesQuery) for query in needs(samples.healthy_cluster().view, parse_url(url)))
