"""Describe a route's certificate for `route ls`, `why`, the dashboard and the metrics (pure)."""

from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.references.proxy_network import proxy_settings
from pyswarm.manager.features.routes.certificates.dns_settings import WILDCARD_REMEDY
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.certificates.records import can_obtain, is_proxy_running
from pyswarm.manager.features.routes.certificates.sources import is_signed_locally
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import LOCAL_ISSUER, PROXY_NAME, CertificateStatus, HostCertificate, Route

_PROXY_START_SECONDS = 30.0
"""Waiting this long for the proxy is part of a normal first deploy."""


def certificate_status(snapshot: Snapshot, route: Route, *, now: float) -> CertificateStatus | None:
    """Return None for a plain-HTTP route. `route` must come from `with_shared_certificates`."""
    if route.protocol != "https":
        return None
    if route.certificate:
        return _secret_status(snapshot, route, now)
    record = snapshot.find(HostCertificate, route.host)
    is_from_acme = record is not None and record.issuer not in ("", LOCAL_ISSUER)
    source = "local" if is_signed_locally(snapshot, route.host) and not is_from_acme else "acme"
    if not can_obtain(proxy_settings(snapshot), route.host):
        return CertificateStatus(
            source,
            error="a wildcard certificate cannot be obtained without a DNS provider",
            remedy=WILDCARD_REMEDY,
        )
    if record is None:
        return CertificateStatus(source)
    is_overdue = now >= max(record.next_attempt_at, record.updated_at) + _PROXY_START_SECONDS
    if source == "acme" and is_overdue and not is_proxy_running(snapshot):
        return CertificateStatus(
            source, record.expires_at, error="the proxy is not running", remedy=f"See `pyswarm why {PROXY_NAME}`."
        )
    if not record.error:
        return CertificateStatus(source, record.expires_at, record.renew_at)
    has_other_error = record.order_error not in ("", record.error)
    last_order = f" The last order failed too: {record.order_error}" if has_other_error else ""
    remedy = record.remedy + last_order
    return CertificateStatus(source, record.expires_at, record.next_attempt_at, record.error, remedy)


def _secret_status(snapshot: Snapshot, route: Route, now: float) -> CertificateStatus:
    name = route.certificate
    secret = newest_secret(snapshot, name)
    if secret is None:
        return CertificateStatus(
            "secret", error=f"secret {name} does not exist", remedy=f"Create it: `pyswarm secret create {name} FILE`."
        )
    remedy = f"Replace it: `pyswarm secret rotate {name} FILE`."
    try:
        bundle = inspect_pem(secret.spec.data)
    except InvalidArgument as error:
        return CertificateStatus(
            "secret", error=f"secret {name} is unusable: {error.message}", remedy=f"{error.remedy} {remedy}"
        )
    if not bundle.covers(route.host):
        return CertificateStatus(
            "secret", error=f"the certificate in secret {name} is not for {route.host}", remedy=remedy
        )
    if bundle.not_before <= now < bundle.expires_at:
        return CertificateStatus("secret", bundle.expires_at)
    problem = "is not valid yet" if now < bundle.not_before else "has expired"
    return CertificateStatus(
        "secret", bundle.expires_at, error=f"the certificate in secret {name} {problem}", remedy=remedy
    )
