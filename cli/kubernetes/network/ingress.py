"""Read Ingresses: their rules and backends, their TLS entries, and their annotations.

routes.py combines the Ingresses of a stack into routes.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.network.services import KubernetesService, ServicePort
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.values.routes import parse_host, parse_path
from pyswarm.proto.errors import InvalidArgument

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
        "path": "`path`; a final `/*` or `/.*` means a prefix, and other patterns are refused",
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
    r"rewrite|strip-?path|strip-?prefix|add-prefix|replace-path|request-modifier|rule-type|backend-path-prefix|snippet"
    r"|auth(?!or)|authori|oidc|jwt|whitelist|allowlist|allow-list|denylist|deny-list|blacklist|blocklist"
    r"|source-range|inbound-cidrs|security-groups|middlewares|plugins|modsecurity|waf"
)
"""Matches the annotations that common ingress controllers use to rewrite requests, authenticate or filter clients."""
_WITHOUT_EFFECT = ("kubernetes.io/ingress.class", "kubectl.kubernetes.io/", "meta.helm.sh/", "helm.sh/")
_TLS_ACME = "kubernetes.io/tls-acme"
_ISSUERS = ("cert-manager.io/issuer", "cert-manager.io/cluster-issuer")
_HTTPS_ONLY = frozenset({("ssl-redirect", "true"), ("force-ssl-redirect", "true"), ("ingress.allow-http", "false")})
"""Annotations that ask for a redirect to HTTPS, which every https route already does."""
_WILDCARD_SUFFIXES = ("/*", "/.*", "/(.*)")


@dataclass(frozen=True)
class IngressPath:
    """`host` and `path` are normalized. `port` is None if the input lacks the backend."""

    host: str
    path: str
    is_exact: bool
    port: ServicePort | None
    source: Reader


@dataclass(frozen=True)
class Ingress:
    """`hosts` come from its rules. `tls` maps each host or wildcard to its entry, and "" to an entry without hosts."""

    root: Reader
    hosts: tuple[str, ...]
    paths: tuple[IngressPath, ...]
    default: IngressPath | None
    tls: Mapping[str, Reader]
    asks_cert_manager: bool


def read_ingresses(manifests: Manifests, services: list[KubernetesService]) -> Iterator[Ingress]:
    """Yield the Ingresses that the proxy can serve, and warn about the others."""
    by_name = {service.name: service for service in services}
    for manifest in manifests.of_kind("Ingress"):
        ingress = _ingress(manifest, by_name)
        _check_annotations(manifest, has_tls=bool(ingress.tls))
        settings = {**manifest.annotations, "ingressClassName": manifest.root.child("spec").text("ingressClassName")}
        reasons = (_unroutable_reason(key, value) for key, value in settings.items())
        if reason := next(filter(None, reasons), ""):
            manifest.root.warn("", f"is not routed: {reason}")
            continue
        if not ingress.paths and ingress.default is None:
            manifest.root.warn("", "has no backend, so it routes nothing")
        yield ingress


def _ingress(manifest: Manifest, services: Mapping[str, KubernetesService]) -> Ingress:
    spec = manifest.root.child("spec", INGRESS_SPEC)
    hosts, paths = [], []
    for rule in spec.children("rules", RULE):
        hosts.append(host := _host(rule, "host", rule.text("host")))
        paths += [_path(item, host, services) for item in rule.child("http", HTTP_RULE).children("paths", PATH)]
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
        default=IngressPath("", "", False, _port(backend, services), backend) if backend else None,
        tls=tls,
        asks_cert_manager=annotations.get(_TLS_ACME) == "true" or any(map(annotations.get, _ISSUERS)),
    )


def _host(parent: Reader, key: str, text: str) -> str:
    try:
        return parse_host(text) if text else ""
    except InvalidArgument as error:
        parent.invalid(key, error)
        return ""


def _path(entry: Reader, host: str, services: Mapping[str, KubernetesService]) -> IngressPath:
    is_exact = entry.choice("pathType", ("Exact", "Prefix", "ImplementationSpecific")) == "Exact"
    path = entry.text("path")
    if not is_exact and path.endswith(_WILDCARD_SUFFIXES):
        path = path.rpartition("/")[0]
    try:
        path = parse_path(path, is_exact=is_exact)
    except InvalidArgument as error:
        entry.error("path", f"is not supported: {error.message}", f"{error.remedy} Or use --skip {entry.subject}.")
    return IngressPath(host, path, is_exact, _port(entry.child("backend", BACKEND), services), entry)


def _port(backend: Reader, services: Mapping[str, KubernetesService]) -> ServicePort | None:
    service = backend.child("service", SERVICE_BACKEND)
    port = service.child("port", BACKEND_PORT)
    requested = port.integer("number") or port.text("name") or backend.integer_or_text("servicePort")
    name = service.text("name") or backend.text("serviceName")
    if name in services and services[name].ordinal is not None:
        backend.error(
            "",
            f"is Service/{name}, which selects one replica, but a route would lead to all replicas",
            "Route to a Service that selects the whole StatefulSet, or leave the Ingress out with --skip.",
        )
    ports = services[name].ports if name in services else ()
    return next((p for p in ports if requested in (p.name, p.port) and p.protocol == "tcp"), None)


def _check_annotations(manifest: Manifest, *, has_tls: bool) -> None:
    annotations = manifest.annotation_reader()
    ignored = []
    for key, value in manifest.annotations.items():
        name = key.rpartition("/")[2].lower()
        is_fulfilled = has_tls and (key == _TLS_ACME or (name, value.lower()) in _HTTPS_ONLY)
        if not value or key.startswith(_WITHOUT_EFFECT) or is_fulfilled or _unroutable_reason(key, value):
            continue
        if _CHANGES_REQUESTS.search(name) and value.lower() not in ("false", "none"):
            annotations.error(
                key,
                "is not supported: requests would not be rewritten, authenticated or filtered",
                f"Do that in a proxy of your own, and leave the Ingress out with --skip {manifest.subject}.",
            )
        elif has_tls and key in _ISSUERS:
            annotations.ignore(key, "certificates come from the CA that `pyswarm proxy update --acme-directory` sets")
        elif (name, value.lower()) in _HTTPS_ONLY:
            annotations.ignore(key, "hosts that no `tls` entry lists are served over plain HTTP")
        else:
            ignored.append(key)
    if ignored:
        names = f"annotation {ignored[0]} is" if len(ignored) == 1 else f"annotations {', '.join(ignored)} are"
        message = f"the {names} ignored: the proxy has no such setting"
        annotations.report.warn(annotations.position(ignored[0]), manifest.subject, message)


def _unroutable_reason(key: str, value: str) -> str:
    """Return why an Ingress with this annotation or field gets no routes, or ""."""
    name, value = key.rpartition("/")[2].lower(), value.lower()
    if (name, value) == ("canary", "true"):
        return f"it has {key}, and a route cannot split traffic; use a canary update instead"
    if name in ("scheme", "ingress.class", "ingressclassname") and ("internal" in value or "private" in value):
        return f"{key} makes it internal, but routes are open on every address of every node; remove it to accept that"
    is_other_protocol = name == "backend-protocol" and value not in ("", "http", "auto_http")
    if is_other_protocol or (name in ("ssl-passthrough", "secure-backends") and value == "true"):
        return f"it has {key}, but the proxy sends plain HTTP; give its Service the type LoadBalancer or NodePort"
    return ""
