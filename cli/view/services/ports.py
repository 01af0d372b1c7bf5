"""Published ports as Docker lists them, and routes in the same style."""

from collections.abc import Sequence

from pyswarm.proto.model.routes import STANDARD_PORTS, Route
from pyswarm.proto.model.spec import PortConfig


def ports_text(ports: Sequence[PortConfig]) -> str:
    """Return `*:80->80/tcp, private:5432->5432/tcp, 127.0.0.1:81->80/tcp`, without ports that have no number yet."""
    published = sorted(ports, key=lambda p: (p.published_port, p.protocol))
    return ", ".join(
        f"{restriction_of(port) or '*'}:{port.published_port}->{port.target_port}/{port.protocol}"
        for port in published
        if port.published_port
    )


def restriction_of(port: PortConfig) -> str:
    """Return what stands in place of the address of a port that is not public."""
    return "private" if port.is_private else port.host_ip


def routes_text(routes: Sequence[Route]) -> str:
    """Return `https://shop.example.com->8000, http://*/api->80`."""
    return ", ".join(f"{route_url(route)}->{route_destination(route)}" for route in routes)


def route_url(route: Route, port: int = 0) -> str:
    """`port` is the proxy's published port, if it is known."""
    from pyswarm.common.values.routes import format_address  # `service ls` without routes starts faster

    host, slash, path = format_address(route).partition("/")
    suffix = "" if port in (0, STANDARD_PORTS.get(route.protocol)) else f":{port}"
    return f"{route.protocol}://{host}{suffix}{slash}{path}"


def is_localhost(host: str) -> bool:
    """Whether browsers send this name to the loopback without asking DNS (RFC 6761)."""
    return f".{host}".endswith(".localhost")


def route_destination(route: Route) -> str:
    """Return the target port, or the host that the route redirects to."""
    return route.options.redirect or str(route.target_port)


def service_and_port(service: str, target_port: int) -> str:
    """Return `web:80`, or `web` for a redirect without a target."""
    return f"{service}:{target_port}" if target_port else service
