"""Routes with certificates in every state, for the tests of views."""

from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.proto.model.route_traffic import ProxyTaskStatus, RequestCounts, RouteTraffic
from pyswarm.proto.model.routes import CertificateStatus, Route

DAY = 86_400


def sample_routes(now: float) -> RouteOverview:
    valid = CertificateStatus("acme", now + 80 * DAY)
    unresolved = CertificateStatus("acme", 0, now + 270, "the name does not resolve", "Add a DNS record.")
    unrenewed = CertificateStatus("acme", now + 20 * DAY, now + 270, "port 80 is closed", "Open port 80.")
    routes = (
        (Route("", "", 80, "http"), "fallback", None),
        (Route("*.wiki.example", "", 80, certificate="wiki"), "wiki", CertificateStatus("secret", now + 5 * DAY)),
        (Route("api.example", "", 80), "shop_api", unresolved),
        (Route("blog.example", "", 80), "blog", unrenewed),
        (Route("new.example", "", 80), "new", CertificateStatus("acme")),
        (Route("old.test", "", 80), "old", CertificateStatus("local", now - DAY)),
        (Route("shop.example", "", 8000), "shop_web", valid),
        (Route("shop.example", "/api", 80, is_exact_path=True), "shop_api", valid),
    )
    counts = RequestCounts((90, 4, 4, 0, 0, 0, 0, 0, 0, 0, 2), client_errors=7, server_errors=3)
    busy, idle = (RouteTraffic("t1", counts, counts), RouteTraffic("t2", counts, counts)), (RouteTraffic("t1"),)
    reports = tuple(
        RouteReport(route, f"id-{name}", name, status, traffic=busy if name == "shop_web" else idle)
        for route, name, status in routes
    )
    return RouteOverview(reports, proxy_tasks=(ProxyTaskStatus("t1", "m1", "a"), ProxyTaskStatus("t2", "w1", "a")))
