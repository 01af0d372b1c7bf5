"""Routes from host names to services, the proxy that serves them, and its certificates.

Times are seconds since the epoch.
"""

import re
from typing import Final

from pyswarm.proto.model.fields import Ordinary
from pyswarm.proto.model.strict import Struct

PROXY_NAME: Final = "pyswarm-proxy"
"""The name of the proxy's service and of its network."""

STANDARD_PORTS: Final = {"http": 80, "https": 443}
"""The ports on which the proxy's container listens, and by default those that it publishes."""

CONNECTION_DRAIN_SECONDS: Final = 3600
"""How long open connections keep a replaced task, or a replaced HAProxy process, running."""

CERTIFICATE_LABEL: Final = "pyswarm.proxy.certificate"
"""Marks the secrets of the certificates that the managers obtain. Its value is the host."""

DEFAULT_ACME_DIRECTORY: Final = "https://acme-v02.api.letsencrypt.org/directory"
DEFAULT_ACME_TERMS: Final = "https://letsencrypt.org/repository/"

DEFAULT_DNS_WAIT_SECONDS: Final = 10.0
DNS_WAIT_SECONDS_MAX: Final = 3600.0

LOCAL_DOMAINS: Final = ("test", "localhost", "internal")
PRIVATE_DOMAINS: Final = ("local", "lan", "home", "home.arpa", "corp", "intranet", "private", "localdomain")
"""Outside the public DNS (RFC 6762 with its appendix G, RFC 8375), but a private ACME server may issue for them."""

MAINTENANCE_PAGE_BYTES_MAX: Final = 64 * 1024
"""HAProxy's own responses must fit into one buffer."""

LOCAL_ISSUER: Final = "local"

NO_INHERITANCE: Final = "false"
"""The `inherit` of a path that is meant to have only its own options, such as a public one."""


def is_local_host(host: str) -> bool:
    """Return whether the local CA signs for this host, whichever ACME server is set."""
    return host.rpartition(".")[2] in LOCAL_DOMAINS


def is_private_host(host: str) -> bool:
    """Return whether no public CA issues for this host: it is under a local or private domain, or has no dot."""
    is_single_label = bool(host) and "." not in host
    return is_single_label or is_local_host(host) or any(is_in_domain(host, domain) for domain in PRIVATE_DOMAINS)


def is_in_domain(host: str, domain: str) -> bool:
    return f".{host}".endswith(f".{domain}")


def is_lets_encrypt(directory: str) -> bool:
    """Return whether an ACME directory's URL is that of Let's Encrypt or of its staging environment."""
    return re.match(r"https://[\w-]+\.api\.letsencrypt\.org\.?(:443)?/", directory, re.IGNORECASE) is not None


class ResponseHeader(Struct, frozen=True, omit_defaults=True, gc=False):
    """A header that the proxy sets in each response, or removes if `value` is empty."""

    name: Ordinary[str] = ""
    value: Ordinary[str] = ""


class RouteOptions(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the proxy does for a route besides forwarding. Zero and empty mean unused, or the proxy's default."""

    redirect: Ordinary[str] = ""
    """The host to which all requests are redirected permanently, with their path and query."""
    basic_auth: Ordinary[str] = ""
    """The name of a secret in htpasswd format."""
    allow: Ordinary[tuple[str, ...]] = ()
    """The IPv4 and IPv6 networks of the permitted clients, in CIDR notation. With `basic_auth`, both must pass."""
    strip_prefix: Ordinary[bool] = False
    sticky: Ordinary[bool] = False
    hsts_seconds: Ordinary[int] = 0
    response_headers: Ordinary[tuple[ResponseHeader, ...]] = ()
    compress: Ordinary[bool] = False
    timeout_seconds: Ordinary[float] = 0.0
    websocket_timeout_seconds: Ordinary[float] = 0.0
    max_body_bytes: Ordinary[int] = 0
    backend: Ordinary[str] = ""
    """What the tasks speak: "https", "h2c", "h2", or empty for plain HTTP/1.1."""
    inherit: Ordinary[str] = ""
    """The path of the enclosing route whose protection and headers also apply, "/" for the host's, or NO_INHERITANCE.

    An update may not just leave it out, which could open the route (common/validation/route_inheritance.py).
    """
    cors_preflight: Ordinary[bool] = False
    """Whether CORS preflights, which never have credentials, pass `basic_auth`."""

    @property
    def inherits(self) -> bool:
        return self.inherit.startswith("/")

    @property
    def is_protected(self) -> bool:
        return bool(self.basic_auth or self.allow)


NO_OPTIONS: Final = RouteOptions()


class Route(Struct, frozen=True, omit_defaults=True, gc=False):
    """Requests for `host` whose path is `path`, or below it, go to `target_port` of a service.

    `host` is in lower-case ASCII. `*.example.com` matches one label, and an empty host matches all unrouted hosts.
    `path` is empty for all paths. `protocol` is "https" or "http". `certificate` names a secret with a key and its
    chain in PEM; without one, the managers obtain a certificate. A redirect may have the `target_port` 0.
    """

    host: Ordinary[str] = ""
    path: Ordinary[str] = ""
    target_port: Ordinary[int] = 0
    protocol: Ordinary[str] = "https"
    certificate: Ordinary[str] = ""
    is_exact_path: Ordinary[bool] = False
    options: Ordinary[RouteOptions] = NO_OPTIONS


class Maintenance(Struct, frozen=True, omit_defaults=True, gc=False):
    """The proxy answers a stack's routes with status 503 and `page`, which is HTML. Lists of routes omit the page."""

    user: str = ""
    since: float = 0.0
    page: str = ""


class ProxySpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """What `proxy update` sets. Zero and empty mean the default. `acme_ca_pem` verifies a private ACME server."""

    replicas: int = 0
    constraints: tuple[str, ...] = ()
    image: str = ""
    is_encrypted: bool = False
    acme_directory: str = ""
    acme_email: str = ""
    acme_ca_pem: str = ""
    trusted_proxies: tuple[str, ...] = ()
    """The networks, in CIDR notation, of the CDN or load balancer that may report a client's address and scheme."""
    accepts_proxy_protocol: bool = False
    http_port: int = 0
    https_port: int = 0
    has_access_log: bool = False
    dns_provider: str = ""
    dns_secret: str = ""
    """The name of the secret with the credentials for `dns_provider`, which answers ACME's DNS-01 challenges."""
    dns_domains: tuple[str, ...] = ()
    """Limits DNS-01 to these domains and their subdomains."""
    dns_wait_seconds: float = 0.0
    """How much later than the managers the CA may see a TXT record, as with anycast name servers."""


class Proxy(Struct, frozen=True, omit_defaults=True, gc=False, tag="proxy"):
    """The proxy's settings and keys. There is at most one, with the id PROXY_NAME, and it outlives the last route.

    The keys are empty until the leader has generated them, and never cross the API.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ProxySpec = ProxySpec()
    account_key_pem: str = ""
    account_thumbprint: str = ""
    local_ca_pem: str = ""
    local_ca_key_pem: str = ""
    placeholder_pem: str = ""
    """A key and a dummy certificate: HAProxy needs one to listen."""

    def __repr__(self) -> str:
        return f"<Proxy {self.spec}>"


class AcmeOrder(Struct, frozen=True, omit_defaults=True, gc=False):
    """An ACME order that any leader can complete. `is_untested` means it was placed despite a failed self-test.

    `dns_value` is the value of the ChallengeRecord that the order needs, if any.
    """

    directory: str = ""
    url: str = ""
    key_pem: str = ""
    is_untested: bool = False
    dns_value: str = ""

    def __repr__(self) -> str:
        return f"<AcmeOrder {self.url}>"


class ChallengeRecord(Struct, frozen=True, omit_defaults=True, gc=False):
    """A TXT value for a DNS-01 challenge. It is stored before it is written, and until it has been removed.

    It names its own provider and secret, because the proxy's settings may have changed by then.
    """

    name: str = ""
    zone: str = ""
    value: str = ""
    provider: str = ""
    secret: str = ""
    is_written: bool = False
    failed_removals: int = 0
    next_removal_at: float = 0.0
    removal_error: str = ""
    failed_secret_id: str = ""
    """The version of `secret` with which the last removal failed."""


class HostCertificate(Struct, frozen=True, omit_defaults=True, gc=False, tag="certificate"):
    """The certificate that the managers obtain for one host, which is its id.

    `secret_id` holds the key and the chain; it is empty until the first is issued. `issuer` is the ACME directory's
    URL, or "local". `error` and `remedy` are those of the last attempt.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    secret_id: str = ""
    issuer: str = ""
    expires_at: float = 0.0
    next_attempt_at: float = 0.0
    error: str = ""
    remedy: str = ""
    renew_at: float = 0.0
    settings_digest: str = ""
    """Identifies the ACME settings under which the attempts were made."""
    failed_attempts: int = 0
    failed_orders: int = 0
    order: AcmeOrder | None = None
    ordered_at: float = 0.0
    order_error: str = ""
    """Why the last order failed, when `error` holds the error of the self-test instead."""
    unrouted_at: float = 0.0
    """When the host's last route was removed; 0 while it has one."""
    challenge_records: tuple[ChallengeRecord, ...] = ()


class CertificateStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """What clients see of a route's certificate. `source` is "acme", "local" or "secret".

    With neither `expires_at` nor `error`, the first certificate is being obtained.
    """

    source: str = ""
    expires_at: float = 0.0
    next_attempt_at: float = 0.0
    error: str = ""
    remedy: str = ""
