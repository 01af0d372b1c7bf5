"""Routes, their certificates and the proxy, as commands, `doctor` and the dashboard show them (pure)."""

from collections.abc import Iterable
from typing import Any, Final, Literal, get_args

from msgspec import Struct

from pyswarm.cli.view.pretty import render_fields
from pyswarm.cli.view.services.ports import route_url, service_and_port
from pyswarm.cli.view.services.route_traffic import traffic_row
from pyswarm.cli.view.table import Column, Row, column
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line
from pyswarm.common.validation.route_inheritance import inheritance_warnings, is_closed
from pyswarm.common.values.human import human_duration, iso_time
from pyswarm.common.values.route_options import format_options
from pyswarm.common.values.routes import ANY_HOST, EXPIRING_DAYS
from pyswarm.common.values.units import format_duration
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.route_traffic import ProxyTaskStatus, RouteTraffic
from pyswarm.proto.model.routes import CertificateStatus, Maintenance, ProxySpec, Route, is_lets_encrypt

CertificateState = Literal["none", "pending", "valid", "expiring", "failed", "expired"]
CERTIFICATE_STATES: Final[tuple[str, ...]] = get_args(CertificateState)
PROBLEM_STATES: Final = ("expiring", "failed", "expired")

ROUTE_COLUMNS: Final = (
    Column("HOST", lambda row: row["Host"] + row["Path"] + (" (exact)" if row["ExactPath"] else ""), "Host"),
    Column("SERVICE", lambda row: service_and_port(row["Service"], row["TargetPort"]), "Service"),
    column("CERTIFICATE", "Certificate"),
)
OPTIONS_COLUMN: Final = column("OPTIONS", "Options")
"""Shown only if a route has options, since scripts take the certificate to be the rest of a line."""


class RouteReport(Struct, frozen=True):
    """A route and its status. `certificate` is None for plain HTTP.

    `is_pending` means that no proxy runs, or that its files still lack the route or its issued certificate.
    """

    route: Route
    service_id: str
    service_name: str
    certificate: CertificateStatus | None = None
    port_problem: str = ""
    is_pending: bool = False
    published_port: int = 0
    traffic: tuple[RouteTraffic, ...] = ()
    outage: str = ""
    """Why no task serves the route."""
    port_remedy: str = ""
    maintenance: Maintenance | None = None

    @property
    def url(self) -> str:
        return route_url(self.route, self.published_port)


class RouteOverview(Struct, frozen=True):
    """The routes that the caller may see, by host and path. `proxy_problem` says why no proxy serves them.

    `generation` identifies the files that serve the routes as they are now.
    """

    routes: tuple[RouteReport, ...] = ()
    proxy_problem: str = ""
    proxy_tasks: tuple[ProxyTaskStatus, ...] = ()
    generation: str = ""
    warnings: tuple[str, ...] = ()
    """Leftover TXT records of DNS challenges, and unmet `sticky` options. Each has its remedy on a second line."""
    proxy_remedy: str = ""

    @property
    def proxy_warnings(self) -> list[Problem]:
        return [Problem(self.proxy_problem, self.proxy_remedy)] if self.proxy_problem else []


def certificate_state(certificate: CertificateStatus | None, now: float) -> CertificateState:
    if certificate is None:
        return "none"
    if 0 < certificate.expires_at <= now:
        return "expired"
    if certificate.error:
        return "failed"
    if not certificate.expires_at:
        return "pending"
    is_expiring = certificate.source == "secret" and certificate.expires_at - now < EXPIRING_DAYS * 86400
    return "expiring" if is_expiring else "valid"


def certificate_summary(report: RouteReport, now: float) -> str:
    """Return the CERTIFICATE column of `route ls`."""
    if (certificate := report.certificate) is None:
        return "none (plain HTTP)"
    failure, is_from_secret = certificate_failure(certificate, now), certificate.source == "secret"
    if failure and is_from_secret:
        return failure
    if not certificate.expires_at:
        return f"waiting: {failure}" if failure else "being issued"
    summary = f"{'valid until' if certificate.expires_at > now else 'expired on'} {expiry_date(certificate)}"
    if certificate.source != "acme":
        summary += f" ({certificate_source(report)})"
    return f"{summary}; renewal failed: {failure}" if failure else summary


def certificate_source(report: RouteReport) -> str:
    source = report.certificate.source if report.certificate else ""
    return {"acme": "ACME", "local": "local CA", "secret": f"secret {report.route.certificate}"}.get(source, source)


def expiry_date(certificate: CertificateStatus) -> str:
    return rfc3339_micros(certificate.expires_at).partition("T")[0] if certificate.expires_at else ""


def certificate_failure(certificate: CertificateStatus, now: float) -> str:
    failure = certificate.error.removesuffix(".")
    if failure and certificate.next_attempt_at > now:
        return f"{failure}; next attempt in {human_duration(certificate.next_attempt_at - now).lower()}"
    return failure


def certificate_remedy(report: RouteReport, now: float) -> str:
    if certificate_state(report.certificate, now) == "expiring":
        return f"Replace the certificate before it expires: `pyswarm secret rotate {report.route.certificate} FILE`."
    return report.certificate.remedy if report.certificate else ""


def certificate_problems(reports: Iterable[RouteReport], now: float) -> list[RouteReport]:
    """Return one route for each host whose certificate needs attention."""
    problems = (report for report in reports if certificate_state(report.certificate, now) in PROBLEM_STATES)
    return list({report.route.host: report for report in problems}.values())


def remedy_lines(reports: Iterable[RouteReport], now: float) -> list[str]:
    remedies = ((report.route.host, certificate_remedy(report, now)) for report in certificate_problems(reports, now))
    return [escape_line(f"{host}: {remedy}") for host, remedy in remedies if remedy]


def port_warnings(reports: Iterable[RouteReport]) -> list[Problem]:
    """Return one warning for each service and target port that is not served."""
    unserved = (item for item in reports if item.port_problem)
    return list(
        dict.fromkeys(
            Problem(f"service {item.service_name}: {item.port_problem}", item.port_remedy) for item in unserved
        )
    )


def path_warnings(overview: RouteOverview, reports: Iterable[RouteReport]) -> list[Problem]:
    """Return a warning for each of `reports` that cannot inherit, or lacks its host's protection without saying so."""
    warnings = inheritance_warnings([report.route for report in overview.routes])
    return [warnings[report.route] for report in reports if report.route in warnings]


def outage_warnings(reports: Iterable[RouteReport]) -> list[str]:
    """Return one warning for each service with a route that is down, unless `port_warnings` has the cause."""
    down = [report for report in reports if report.outage and not report.port_problem]
    first = {report.service_name: report for report in reversed(down)}
    return [f"{item.url} is down: {item.outage}\nSee `pyswarm why {name}`." for name, item in sorted(first.items())]


def maintenance_lines(reports: Iterable[RouteReport]) -> list[str]:
    return [
        escape_line(f"{report.url} is in maintenance since {iso_time(state.since)}, by {state.user}")
        for report in reports
        if (state := report.maintenance) is not None
    ]


def filter_routes(reports: Iterable[RouteReport], filters: Filters, now: float) -> list[RouteReport]:
    return [
        report
        for report in reports
        if filters.substring("host", report.route.host or ANY_HOST)
        and filters.prefix("service", report.service_name)
        and filters.exact("protocol", report.route.protocol)
        and filters.exact("certificate", certificate_state(report.certificate, now))
    ]


def route_row(report: RouteReport, now: float) -> Row:
    route, certificate = report.route, report.certificate or CertificateStatus(source="")
    return {
        "URL": report.url,
        "Host": route.host or ANY_HOST,
        "Path": route.path,
        "ExactPath": route.is_exact_path,
        "Protocol": route.protocol,
        "Service": report.service_name,
        "ServiceID": report.service_id,
        "TargetPort": route.target_port,
        "Certificate": certificate_summary(report, now),
        "CertificateState": certificate_state(report.certificate, now),
        "CertificateSource": certificate.source,
        "ExpiresAt": rfc3339_micros(certificate.expires_at) if certificate.expires_at else "",
        "NextAttemptAt": rfc3339_micros(certificate.next_attempt_at) if certificate.next_attempt_at else "",
        "Error": certificate.error,
        "Remedy": certificate_remedy(report, now),
        "PortProblem": report.port_problem,
        "Outage": report.outage,
        "Maintenance": report.maintenance is not None,
        "Options": ", ".join(format_options(route.options)),
        **traffic_row(report.traffic),
    }


def deployed_route_line(report: RouteReport, now: float) -> str:
    route = report.route
    destination = route.options.redirect or f"{report.service_name}:{route.target_port}"
    line = f"{report.url} -> {destination}"
    if report.maintenance is not None:
        line += ", in maintenance"
    if is_closed(route):
        line += ", closed because it cannot inherit"
    elif route.options.is_protected:
        protections = {"a password": route.options.basic_auth, "an allow list": route.options.allow}
        line += f", protected by {' and '.join(name for name, value in protections.items() if value)}"
    return escape_line(f"{line}, certificate: {certificate_summary(report, now)}" if report.certificate else line)


def proxy_json(spec: ProxySpec) -> dict[str, Any]:
    return {
        "Replicas": spec.replicas,
        "Constraints": list(spec.constraints),
        "Image": spec.image,
        "Encrypted": spec.is_encrypted,
        "HTTPPort": spec.http_port,
        "HTTPSPort": spec.https_port,
        "TrustedProxies": list(spec.trusted_proxies),
        "ProxyProtocol": spec.accepts_proxy_protocol,
        "AccessLog": spec.has_access_log,
        "ACME": {"Directory": spec.acme_directory, "Email": spec.acme_email, "CACert": spec.acme_ca_pem},
        "DNS": {"Provider": spec.dns_provider, "Secret": spec.dns_secret, "Domains": list(spec.dns_domains)},
        "DNSWaitSeconds": spec.dns_wait_seconds,
    }


def acme_email_warnings(effective: ProxySpec) -> list[str]:
    if not (effective.acme_email and is_lets_encrypt(effective.acme_directory)):
        return []
    return [
        "--acme-email has no effect with Let's Encrypt, which keeps no contact address and sends no expiry mail\n"
        "`pyswarm route ls`, `pyswarm doctor`, the dashboard and the Prometheus alert rules report failed renewals."
    ]


def proxy_pretty(spec: ProxySpec, *, subnet: str = "") -> str:
    email = spec.acme_email + (" (not used by Let's Encrypt)" if acme_email_warnings(spec) else "")
    acme = {"Directory": spec.acme_directory, "Email": email, "CA": "custom" if spec.acme_ca_pem else ""}
    dns = {"Provider": spec.dns_provider, "Secret": spec.dns_secret, "Domains": ", ".join(spec.dns_domains) or "all"}
    dns["Wait"] = format_duration(spec.dns_wait_seconds) if spec.dns_wait_seconds else ""
    return render_fields(
        [
            ("Replicas", str(spec.replicas)),
            ("Constraints", spec.constraints),
            ("Image", spec.image),
            ("Encrypted", "yes" if spec.is_encrypted else "no"),
            ("Subnet", subnet),
            ("Ports", f"{spec.http_port} (HTTP), {spec.https_port} (HTTPS)" if spec.http_port else ""),
            ("Trusted proxies", spec.trusted_proxies),
            ("PROXY protocol", "yes" if spec.accepts_proxy_protocol else ""),
            ("Access log", "yes" if spec.has_access_log else "no"),
            ("ACME", acme),
            ("DNS Challenge", dns if spec.dns_provider else ""),
        ]
    )
