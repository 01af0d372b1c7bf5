"""Published ports as Docker lists them, and routes in the same style."""

from collections.abc import Sequence

from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import PortConfig


def ports_text(ports: Sequence[PortConfig]) -> str:
    """Return `*:8080->80/tcp, 127.0.0.1:8443->443/tcp`; a port that is not published yet is left out."""
    published = sorted(ports, key=lambda p: (p.published_port, p.protocol))
    return ", ".join(
        f"{port.host_ip or '*'}:{port.published_port}->{port.target_port}/{port.protocol}"
        for port in published
        if port.published_port
    )


def routes_text(routes: Sequence[Route]) -> str:
    """Return `https://shop.example.com->8000, http://*/api->80`."""
    return ", ".join(f"{route_url(route)}->{route.target_port}" for route in routes)


def route_url(route: Route) -> str:
    from pyswarm.common.values.routes import format_address  # `service ls` without routes starts faster

    return f"{route.protocol}://{format_address(route)}"
