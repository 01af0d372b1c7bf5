"""Combine the Ingresses of a stack into the routes of its services.

As in ingress-nginx, Ingresses that share a host are merged: a TLS entry of one applies to the paths of all, and the
first rule for a path wins.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from pyswarm.cli.compose.document import Table
from pyswarm.cli.kubernetes.network.ingress import Ingress, IngressPath
from pyswarm.cli.kubernetes.network.ingress_options import option_entries
from pyswarm.cli.kubernetes.network.services import ServicePort
from pyswarm.cli.kubernetes.nodes import Value, table
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.storage.payloads import TLS_KEYS, Payloads
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.common.validation.routes import needs_own_certificate
from pyswarm.common.values.routes import ANY_HOST, is_wildcard, wildcard_of
from pyswarm.proto.model.routes import NO_OPTIONS, RouteOptions

_TlsEntries = Mapping[str, tuple[Ingress, Reader]]


def direct_ports(ingresses: Sequence[Ingress]) -> list[tuple[Reader, ServicePort]]:
    """Return each Ingress's only backend, to be published on port 80, or nothing if any Ingress needs the proxy."""
    ports = []
    for ingress in ingresses:
        paths = (*ingress.paths, ingress.default) if ingress.default else ingress.paths
        port = next((path.port for path in paths if not path.path), None)
        if port is None or ingress.hosts or ingress.tls or any(path.port is not port for path in paths):
            return []
        if any(
            path.is_protected or path.options.redirect or path.options.strip_prefix or path.options.backend
            for path in paths
        ):
            return []
        ports.append((ingress.root, port))
    for ingress in ingresses:
        if any(path and path.options != NO_OPTIONS for path in (*ingress.paths, ingress.default)):
            ingress.root.warn(
                "", "is published without the proxy, so its options are ignored; give it a host to use them"
            )
    return ports


def ingress_routes(
    ingresses: Sequence[Ingress], workloads: Mapping[str, Workload], payloads: Payloads
) -> tuple[dict[str, list[Table]], bool]:
    """Return entries of `ports` by service, and declare the secrets of their certificates and passwords.

    Also return whether the proxy is certain to run: without a DNS provider, a deploy leaves some wildcards out.
    """
    tls = _tls_entries(ingresses)
    routes: dict[str, list[Table]] = defaultdict(list)
    needs_proxy = False
    for path in _merged_paths(ingresses):
        if (backend := _backend(path, workloads)) is None:
            continue
        service, target = backend
        entry = tls.get(path.host) or tls.get(wildcard_of(path.host))
        certificate = _certificate(*entry, payloads) if entry else None
        needs_proxy |= not (entry and not certificate and needs_own_certificate(path.host))
        keys: dict[str, Value] = {
            "host": path.host or ANY_HOST,
            "path": path.path or None,
            "exact_path": path.is_exact or None,
            "target": target,
            "protocol": "https" if entry else "http",
            "certificate": certificate,
            **option_entries(path.options if entry else structs.replace(path.options, hsts_seconds=0)),
            "basic_auth": _passwords(path, payloads),
        }
        routes[service].append(table(keys, path.source.location))
    return routes, needs_proxy


def _tls_entries(ingresses: Sequence[Ingress]) -> _TlsEntries:
    """Return the TLS entry for each host or wildcard. Entries that name a Secret take precedence."""
    candidates = []
    for ingress in ingresses:
        candidates += [(host, ingress, entry) for host, entry in ingress.tls.items() if host]
        if "" in ingress.tls:
            unlisted = (host for host in ingress.hosts if ingress.tls.keys().isdisjoint((host, wildcard_of(host))))
            candidates += [(host, ingress, ingress.tls[""]) for host in unlisted]
    entries: dict[str, tuple[Ingress, Reader]] = {}
    for host, ingress, entry in sorted(candidates, key=lambda item: not item[2].has("secretName")):
        _, first = entries.setdefault(host, (ingress, entry))
        if entry.text("secretName") not in ("", first.text("secretName")):
            entry.ignore("secretName", f"{host} has its certificate from {first.subject}")
    return entries


def _merged_paths(ingresses: Sequence[Ingress]) -> list[IngressPath]:
    """Return one entry for each host and path. Default backends get only the requests that match no rule."""
    rules = _without_duplicates([path for ingress in ingresses for path in _rule_paths(ingress)])
    complete_hosts = {path.host for path in rules if not path.path}
    defaults = [path for ingress in ingresses for path in _default_paths(ingress) if path.host not in complete_hosts]
    paths = rules + _without_duplicates(defaults)
    paths += _www_redirects(ingresses, paths)
    routed = {host for path in paths for host in (path.host, wildcard_of(path.host))}
    for ingress in ingresses:
        for host, entry in ingress.tls.items():
            if host and host not in routed:
                entry.warn("hosts", f"has {host}, for which there is no rule")
    return paths


def _www_redirects(ingresses: Sequence[Ingress], paths: Sequence[IngressPath]) -> list[IngressPath]:
    """Return a redirect from www.HOST to each HOST that asks for one, or the reverse, unless that name has rules."""
    first_paths = {path.host: path for path in reversed(paths)}
    redirects = {}
    for host in (host for ingress in ingresses if ingress.redirects_www for host in ingress.hosts):
        other = host.removeprefix("www.") if host.startswith("www.") else f"www.{host}"
        if host in first_paths and other not in first_paths and not is_wildcard(host):
            path = first_paths[host]
            redirects[other] = IngressPath(other, "", False, path.port, path.source, RouteOptions(redirect=host), None)
    return list(redirects.values())


def _without_duplicates(paths: Sequence[IngressPath]) -> list[IngressPath]:
    by_key: dict[tuple[str, str, bool], IngressPath] = {}
    for path in paths:
        first = by_key.setdefault((path.host, path.path, path.is_exact), path)
        reason = f"{first.source.subject} already routes {path.host or ANY_HOST}{path.path}"
        if path.is_protected and (first.passwords, first.options.allow) != (path.passwords, path.options.allow):
            path.skip(reason)
        elif (first.port, first.options) != (path.port, path.options):
            path.source.ignore("", reason)
    return list(by_key.values())


def _rule_paths(ingress: Ingress) -> Iterator[IngressPath]:
    other_hosts = _other_hosts(ingress)
    for path in ingress.paths:
        yield from (path,) if path.host else _for_hosts(path, other_hosts)


def _default_paths(ingress: Ingress) -> list[IngressPath]:
    return _for_hosts(ingress.default, (*ingress.hosts, *_other_hosts(ingress))) if ingress.default else []


def _other_hosts(ingress: Ingress) -> list[str]:
    """Return the hosts that a rule without a host applies to. A TLS backend is never exposed over plain HTTP."""
    if not ingress.tls:
        return [""]
    rule_hosts = set(ingress.hosts)
    return [host for host in ingress.tls if host and host not in rule_hosts]


def _for_hosts(path: IngressPath, hosts: Sequence[str]) -> list[IngressPath]:
    if not hosts:
        path.skip("HTTPS needs a host name; add one to a rule or to tls.hosts")
    elif "" not in hosts:
        path.source.warn("", "applies only to hosts that the Ingress names: HTTPS needs a host name")
    return [replace(path, host=host) for host in hosts]


def _backend(path: IngressPath, workloads: Mapping[str, Workload]) -> tuple[str, int] | None:
    """Return the service and its target port."""
    if path.port is None:
        path.skip("its backend is not a port of a Service in the input")
        return None
    targets = [(key, port) for key, port in path.port.targets.items() if not workloads[key].is_job]
    if not targets:
        path.skip("its Service leads to no workload, or only to jobs or the host network")
        return None
    if len(targets) > 1:
        path.source.warn("", f"is routed only to the service {targets[0][0]}: a route has one service")
    if path.port.name == "https" and not (path.options.backend or path.options.redirect):
        path.source.warn("", "leads to a port named https, but the proxy sends plain HTTP; set its appProtocol: https")
    return targets[0]


def _passwords(path: IngressPath, payloads: Payloads) -> str | None:
    """Return the key of the stack's secret in htpasswd format, if the path has passwords."""
    if path.passwords is None:
        return None
    secret, key = path.passwords.manifest, path.passwords.key
    if (payload := payloads.declare_passwords(secret, key)) is None:
        remedy = "Store an htpasswd file in the key auth, or a hash for each user with auth-secret-type: auth-map."
        secret.root.error("", f"has no users{f' in the key {key}' if key else ''} for {path.source.subject}", remedy)
        return None
    return payload.source


def _certificate(ingress: Ingress, entry: Reader, payloads: Payloads) -> str | None:
    """Return the key of the stack's secret, or None for an automatic certificate."""
    if ingress.asks_cert_manager or not entry.has("secretName"):
        return None
    secret = payloads.find("Secret", entry, "secretName", optional=True)
    if secret is None or not any(secret.data.values()):
        entry.warn("secretName", "names a Secret that is empty or not in the input, so the certificate is automatic")
        return None
    if missing := [key for key in TLS_KEYS if not secret.data.get(key)]:
        remedy = "Add it, or leave the Secret out for an automatic certificate."
        entry.error("secretName", f"refers to Secret/{secret.name}, which has no {missing[0]}", remedy)
        return None
    return payloads.declare_certificate(secret).source
