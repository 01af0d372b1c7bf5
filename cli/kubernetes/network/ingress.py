"""Read Ingresses: their rules and backends, their TLS entries, and their annotations.

ingress_options.py translates the annotations, and routes.py combines the Ingresses of a stack into routes.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.network.ingress_options import (
    BACKEND_PROTOCOLS,
    Annotations,
    IngressOptions,
    PasswordSecret,
    normalized_value,
    read_options,
    with_service_options,
)
from pyswarm.cli.kubernetes.network.services import KubernetesService, ServicePort
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.values.routes import parse_host, parse_path
from pyswarm.proto.errors import InvalidArgument, Option, Remedy
from pyswarm.proto.model.routes import RouteOptions

INGRESS_SPEC = Fields(
    "IngressSpec",
    supported={
        "rules": "routes",
        "defaultBackend": "a route for the other paths of the Ingress's hosts; without `tls`, also for all other hosts",
        "backend": "the same (v1beta1)",
        "tls": "its hosts get `https` routes, and the others `http`",
        "ingressClassName": "if it contains `internal` or `private`, the Ingress is not routed, with a warning",
    },
)
TLS = Fields(
    "IngressTLS",
    {
        "hosts": "names or wildcards; by default, all hosts of the Ingress",
        "secretName": "`certificate`; it is automatic if the input lacks the Secret or cert-manager is asked for it",
    },
)
RULE = Fields(
    "IngressRule",
    {"host": "`host`; by default any host, or with `tls` its hosts that have no rule", "http": "its paths"},
)
HTTP_RULE = Fields("HTTPIngressRuleValue", {"paths": "a route for each"})
PATH = Fields(
    "HTTPIngressPath",
    {
        "path": "`path`; a final `/*` or `/.*` means a prefix; other patterns need a rewrite that strips the prefix",
        "pathType": "`Exact` is `exact_path`; `ImplementationSpecific` is taken as `Prefix`",
        "backend": "the Service and port",
    },
)
BACKEND = Fields(
    "IngressBackend",
    supported={"service": "the Service and port", "serviceName": "the Service (v1beta1)", "servicePort": "its port"},
    refused={"resource": "Use a Service as the backend."},
)
SERVICE_BACKEND = Fields("IngressServiceBackend", {"name": "the Service", "port": "its port"})
BACKEND_PORT = Fields("ServiceBackendPort", {"name": "the port's name", "number": "the port's number"})

_CHANGES_REQUESTS = re.compile(
    r"rewrite(?!-log)|strip-?path|strip-?prefix|add-prefix|replace-path|request-modifier|rule-type|backend-path-prefix|snippet"
    r"|auth(?!or)|authori|oidc|jwt|(?<!limit-)(?:whitelist|allowlist)|allow-list|denylist|deny-list"
    r"|blacklist|blocklist|source-range|inbound-cidrs|security-groups|middlewares|plugins|modsecurity|waf"
    r"|tls\.options|client-ca|client-cert|mtls|block-cidrs|owasp|allowed-hosts"
)
"""Matches the annotations that common ingress controllers use to rewrite requests, authenticate or filter clients."""
_CHANGES_PROTECTION = ("src-ip-header", "priority", "router.priority", "router.pathmatcher", "path-type")
"""Annotations that change which address an allow list is compared with, or which requests a protected path gets."""
_ENTRY_POINTS = ("router.entrypoints", "frontend-entry-points")
_PRIVATE_ENTRY_POINT = re.compile(r"internal|intranet|private|local|admin|vpn|tailscale|wireguard|\blan\b")
_REDIRECTS = ("permanent-redirect", "temporal-redirect", "request-redirect", "redirect-to", "redirect-regex")
_WITHOUT_EFFECT = ("kubernetes.io/ingress.class", "kubectl.kubernetes.io/", "meta.helm.sh/", "helm.sh/")
_LOAD_BALANCER_PREFIXES = ("service.beta.kubernetes.io/", "service.kubernetes.io/")
"""These annotations apply to the load balancer of a Service, and not to the requests of an Ingress."""
_TLS_ACME = "kubernetes.io/tls-acme"
_ISSUERS = ("cert-manager.io/issuer", "cert-manager.io/cluster-issuer")
_HTTPS_ONLY = frozenset(
    {
        ("ssl-redirect", "true"),
        ("force-ssl-redirect", "true"),
        ("ingress.allow-http", "false"),
        ("router.tls", "true"),
        ("router.entrypoints", "websecure"),
    }
)
"""Annotations that ask for a redirect to HTTPS, which every https route already does."""
_WILDCARD_SUFFIXES = ("/*", "/.*", "/(.*)")
_BACKEND_CERTIFICATES = ("proxy-ssl-secret", "proxy-ssl-verify", "secure-verify-ca-secret", "server-ca", "server-crt")


@dataclass(frozen=True)
class IngressPath:
    """`host` and `path` are normalized. `port` is None if the input lacks the backend."""

    host: str
    path: str
    is_exact: bool
    port: ServicePort | None
    source: Reader
    options: RouteOptions
    passwords: PasswordSecret | None

    @property
    def is_protected(self) -> bool:
        return self.passwords is not None or bool(self.options.allow)

    def skip(self, reason: str) -> None:
        """Report that this path gets no route: an error if it is protected, since another route might serve it."""
        _report_unrouted(self.source, reason, is_protected=self.is_protected)


@dataclass(frozen=True)
class Ingress:
    """`hosts` come from its rules. `tls` maps each host or wildcard to its entry, and "" to an entry without hosts."""

    root: Reader
    hosts: tuple[str, ...]
    paths: tuple[IngressPath, ...]
    default: IngressPath | None
    tls: Mapping[str, Reader]
    asks_cert_manager: bool
    redirects_www: bool


def read_ingresses(manifests: Manifests, services: list[KubernetesService]) -> Iterator[Ingress]:
    """Yield the Ingresses that the proxy can serve, and warn about the others."""
    by_name = {service.name: service for service in services}
    for manifest in manifests.of_kind("Ingress"):
        annotations = Annotations(manifest)
        options = read_options(annotations, manifests, manifest.root.child("spec"))
        backends = _Backends(manifests, by_name, options)
        ingress = _ingress(manifest, backends)
        _check_annotations(manifest, annotations, has_tls=bool(ingress.tls), is_protected=options.is_protected)
        for service in backends.used.values():
            _check_service_annotations(service, manifest)
        settings = {**manifest.annotations, "ingressClassName": manifest.root.child("spec").text("ingressClassName")}
        reasons = [_unroutable_reason(key, value) for key, value in settings.items()]
        reasons.append(_backend_certificate_reason(annotations, ingress))
        reasons += [_service_reason(service, ingress) for service in backends.used.values()]
        if reason := next(filter(None, reasons), ""):
            _report_unrouted(manifest.root, reason, is_protected=options.is_protected)
            continue
        if not ingress.paths and ingress.default is None:
            manifest.root.warn("", "has no backend, so it routes nothing")
        yield ingress


def _report_unrouted(source: Reader, reason: str, *, is_protected: bool) -> None:
    if is_protected:
        remedy = Remedy(
            "Correct that. If no other route leads to the same pages, use ", Option("--skip", source.subject), "."
        )
        source.error("", f"has a password or an allow list, but cannot be routed: {reason}", remedy)
    else:
        source.warn("", f"is not routed: {reason}")


@dataclass(frozen=True)
class _Backends:
    """What the paths of one Ingress need to resolve their backends. `used` collects their Services by name."""

    manifests: Manifests
    services: Mapping[str, KubernetesService]
    options: IngressOptions
    used: dict[str, Manifest] = field(default_factory=dict)


def _ingress(manifest: Manifest, backends: _Backends) -> Ingress:
    spec = manifest.root.child("spec", INGRESS_SPEC)
    hosts, paths = [], []
    for rule in spec.children("rules", RULE):
        hosts.append(host := _host(rule, "host", rule.text("host")))
        paths += [_path(item, host, backends) for item in rule.child("http", HTTP_RULE).children("paths", PATH)]
    backend = spec.child("defaultBackend" if spec.has("defaultBackend") else "backend", BACKEND)
    if spec.has("defaultBackend") and spec.has("backend"):
        spec.ignore("backend", "defaultBackend replaces it")
    tls: dict[str, Reader] = {}
    for entry in spec.children("tls", TLS):
        for text in entry.texts("hosts") or ("",):
            if tls.setdefault(_host(entry, "hosts", text), entry) is not entry:
                entry.warn("", f"is ignored for {text or 'all hosts'}: an earlier entry applies")
    annotations = manifest.annotations
    return Ingress(
        root=manifest.root,
        hosts=tuple(dict.fromkeys(filter(None, hosts))),
        paths=tuple(paths),
        default=_with_backend(backend, backend, backends) if backend else None,
        tls=tls,
        asks_cert_manager=annotations.get(_TLS_ACME) == "true" or any(map(annotations.get, _ISSUERS)),
        redirects_www=backends.options.redirects_www,
    )


def _host(parent: Reader, key: str, text: str) -> str:
    try:
        return parse_host(text) if text else ""
    except InvalidArgument as error:
        parent.invalid(key, error)
        return ""


def _path(entry: Reader, host: str, backends: _Backends) -> IngressPath:
    is_exact = entry.choice("pathType", ("Exact", "Prefix", "ImplementationSpecific")) == "Exact"
    path = entry.text("path")
    if rest := next(filter(path.endswith, backends.options.captured_rests), ""):
        path, is_exact = path.removesuffix(rest), False
    elif not is_exact and path.endswith(_WILDCARD_SUFFIXES):
        path = path.rpartition("/")[0]
    try:
        path = parse_path(path, is_exact=is_exact)
    except InvalidArgument as error:
        remedy = Remedy(error.remedy, " Or use ", Option("--skip", entry.subject), ".")
        entry.error("path", f"is not supported: {error.message}", remedy)
    if backends.options.is_protected and "+" in path:  # parse_path refuses the other operators of patterns
        entry.error("path", "is not supported: a protected path cannot be a pattern", "List its paths one by one.")
    backend = entry.child("backend", BACKEND)
    return _with_backend(entry, backend, backends, host=host, path=path, is_exact=is_exact, strips_prefix=bool(rest))


def _with_backend(
    source: Reader,
    backend: Reader,
    backends: _Backends,
    *,
    host: str = "",
    path: str = "",
    is_exact: bool = False,
    strips_prefix: bool = False,
) -> IngressPath:
    name, port = _service_port(backend, backends.services)
    service, options = backends.manifests.get("Service", name), backends.options.route
    if service is not None and port is not None:
        backends.used[name] = service
        options = with_service_options(backends.options, service, port.source)
    options = replace(options, strip_prefix=(strips_prefix or options.strip_prefix) and path not in ("", "/"))
    return IngressPath(host, path, is_exact, port, source, options, backends.options.passwords)


def _service_port(backend: Reader, services: Mapping[str, KubernetesService]) -> tuple[str, ServicePort | None]:
    service = backend.child("service", SERVICE_BACKEND)
    port = service.child("port", BACKEND_PORT)
    requested = port.integer("number") or port.text("name") or backend.integer_or_text("servicePort")
    name = service.text("name") or backend.text("serviceName")
    if name in services and services[name].ordinal is not None:
        backend.error(
            "",
            f"is Service/{name}, which selects one replica, but a route would lead to all replicas",
            Remedy(
                "Route to a Service that selects the whole StatefulSet, or leave the Ingress out with ",
                Option("--skip"),
                ".",
            ),
        )
    ports = services[name].ports if name in services else ()
    return name, next((p for p in ports if requested in (p.name, p.port) and p.protocol == "tcp"), None)


def _check_annotations(manifest: Manifest, translated: Annotations, *, has_tls: bool, is_protected: bool) -> None:
    annotations, used_keys = translated.reader, translated.used_keys
    ignored = []
    for key, name, value in translated.items():
        is_fulfilled = key in used_keys or (has_tls and (key == _TLS_ACME or (name, value.lower()) in _HTTPS_ONLY))
        if not value or key.startswith(_WITHOUT_EFFECT) or is_fulfilled or _unroutable_reason(key, value):
            continue
        if _changes_requests(name, value):
            _refuse(annotations, key, manifest)
        elif is_protected and name in _CHANGES_PROTECTION:
            problem = "is not supported: the password or allow list might not cover the same requests without it"
            annotations.error(key, problem, "Remove it, and check the routes with `pyswarm stack config`.")
        elif name in _ENTRY_POINTS and value and all(map(_PRIVATE_ENTRY_POINT.search, _items(value))):
            problem = "may name only private entry points, but routes are open on every address of every node"
            annotations.error(key, problem, "Remove it to accept that, or replace it with allowlist-source-range.")
        elif name in _REDIRECTS:
            annotations.ignore(key, "a route can only redirect permanently to another host, so the backend answers")
        elif has_tls and key in _ISSUERS:
            annotations.ignore(key, "certificates come from the CA that `pyswarm proxy update --acme-directory` sets")
        elif (name, value.lower()) in _HTTPS_ONLY:
            annotations.ignore(key, "hosts that no `tls` entry lists are served over plain HTTP")
        else:
            ignored.append(key)
    if ignored:
        names = f"annotation {ignored[0]} is" if len(ignored) == 1 else f"annotations {', '.join(ignored)} are"
        message = f"the {names} ignored: the proxy has no such setting or value"
        annotations.report.warn(annotations.position(ignored[0]), manifest.subject, message)


def _check_service_annotations(service: Manifest, ingress: Manifest) -> None:
    """Several controllers read snippets, plugins or middlewares from a backend's Service too."""
    annotations = Annotations(service)
    for key, name, value in annotations.items():
        if _changes_requests(name, value) and not key.startswith(_LOAD_BALANCER_PREFIXES):
            _refuse(annotations.reader, key, ingress)


def _changes_requests(name: str, value: str) -> bool:
    return bool(_CHANGES_REQUESTS.search(name)) and value.lower() not in ("", "false", "none")


def _refuse(annotations: Reader, key: str, ingress: Manifest) -> None:
    annotations.error(
        key,
        "is not supported: requests would not be rewritten, authenticated or filtered",
        Remedy(
            "Do that in a proxy of your own, and leave the Ingress out with ", Option("--skip", ingress.subject), "."
        ),
    )


def _items(value: str) -> list[str]:
    return value.lower().replace(",", " ").split()


def _service_reason(service: Manifest, ingress: Ingress) -> str:
    """Return why the annotations of a backend's Service leave an Ingress without routes, or ""."""
    annotations = Annotations(service)
    if annotations.use_if("ssl-passthrough", "true"):
        return f"{service.subject} has {annotations.key('ssl-passthrough')}, but the proxy ends TLS"
    return _backend_certificate_reason(annotations, ingress, subject=service.subject)


def _backend_certificate_reason(annotations: Annotations, ingress: Ingress, *, subject: str = "it") -> str:
    has_tls_backend = any(
        path and path.options.backend in ("https", "h2") for path in (*ingress.paths, ingress.default)
    )
    for name in _BACKEND_CERTIFICATES if has_tls_backend else ():
        if annotations.text(name) not in ("", "off"):
            key = annotations.key(name)
            return f"{subject} has {key}, but the proxy neither verifies a task's certificate nor sends one"
    return ""


def _unroutable_reason(key: str, value: str) -> str:
    """Return why an Ingress with this annotation or field gets no routes, or ""."""
    name, value = key.rpartition("/")[2].lower(), normalized_value(value)
    if (name, value) == ("canary", "true"):
        return f"it has {key}, and a route cannot split traffic; use a canary update instead"
    if name in ("scheme", "ingress.class", "ingressclassname") and ("internal" in value or "private" in value):
        return f"{key} makes it internal, but routes are open on every address of every node; remove it to accept that"
    is_other_protocol = name == "backend-protocol" and value not in ("", *BACKEND_PROTOCOLS)
    if is_other_protocol or (name, value) == ("ssl-passthrough", "true"):
        return (
            f"it has {key}, but the proxy ends TLS and speaks HTTP; give its Service the type LoadBalancer or NodePort"
        )
    return ""
