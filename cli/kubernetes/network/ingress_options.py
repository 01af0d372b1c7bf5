"""Translate the annotations of ingress controllers, and a Service port's `appProtocol`, into route options.

Annotations are matched by the name after the slash, since controllers let users choose the prefix. One whose value
cannot be translated stays unused, and ingress.py then refuses it or warns about it.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.validation.route_options import options_problems
from pyswarm.common.values.route_options import HSTS_DEFAULT_SECONDS, VALUE_OPTIONS, parse_network, parse_redirect
from pyswarm.common.values.units import parse_bytes, parse_long_duration
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import NO_INHERITANCE, NO_OPTIONS, ResponseHeader, Route, RouteOptions

BACKEND_PROTOCOLS: Final = {"http": "", "auto_http": "", "https": "https", "grpc": "h2c", "grpcs": "h2", "h2c": "h2c"}
_APP_PROTOCOLS: Final = {**BACKEND_PROTOCOLS, "http2": "h2c", "ws": "", "wss": "https"}
_NGINX_ALLOW_LISTS: Final = ("allowlist-source-range", "whitelist-source-range")
_ALLOW_LISTS: Final = (*_NGINX_ALLOW_LISTS, "allow-list", "whitelist")
_STICKY: Final = {("affinity", "cookie"), ("affinity", "true"), ("service.sticky.cookie", "true")}
_COOKIE_NAMES: Final = ("cookie-persistence", "cookie-persistence-no-dynamic")
_TRUE_SPELLINGS: Final = ("1", "t", "on", "enabled")
"""What Go's strconv.ParseBool accepts besides `true`, and the deprecated spellings of haproxytech's controller."""

_REDIRECT_URL: Final = re.compile(r"https?://([^/$]+)(\$request_uri|/?)")
_CAPTURED_RESTS: Final = {"/$2": ("(/|$)(.*)",), "/$1": ("/(.*)", "/?(.*)")}
"""For each `rewrite-target` that can remove a prefix, the endings of the paths for which it does."""
_HEADER_LINE: Final = re.compile(r'(\S+) +("[^"%\\]*"|[^\s"%\\]+)')
_DEFAULT_WEBSOCKET_SECONDS: Final = 3600
_NGINX_READ_SECONDS: Final = 60


@dataclass(frozen=True)
class PasswordSecret:
    """The Secret with the users. `key` holds an htpasswd file; if it is empty, each key is a user."""

    manifest: Manifest
    key: str


@dataclass(frozen=True)
class IngressOptions:
    """What the annotations of an Ingress ask for. In `route`, `basic_auth` is unset, and `backend` may be overridden.

    `captured_rests` are the endings of the path patterns for which `strip_prefix` replaces the Ingress's rewrite.
    """

    route: RouteOptions = NO_OPTIONS
    passwords: PasswordSecret | None = None
    captured_rests: tuple[str, ...] = ()
    redirects_www: bool = False
    names_backend: bool = False

    @property
    def is_protected(self) -> bool:
        return self.passwords is not None or bool(self.route.allow)


def normalized_value(text: str) -> str:
    """Return an annotation's value in lower case, with one spelling of `true`."""
    value = text.strip().lower()
    return "true" if value in _TRUE_SPELLINGS else value


class Annotations:
    """The annotations of one object, by name. `used_keys` collects those that were translated."""

    def __init__(self, manifest: Manifest) -> None:
        self.reader = manifest.annotation_reader()
        self.used_keys: set[str] = set()
        self._values = manifest.annotations
        self._keys = {key.rpartition("/")[2].lower(): key for key, value in manifest.annotations.items() if value}

    def items(self) -> Iterator[tuple[str, str, str]]:
        """Yield the key, the name and the value of each annotation."""
        return ((key, key.rpartition("/")[2].lower(), value) for key, value in self._values.items())

    def key(self, name: str) -> str:
        return self._keys[name]

    def text(self, name: str) -> str:
        return self._values[self._keys[name]].strip() if name in self._keys else ""

    def use(self, *names: str) -> None:
        self.used_keys.update(self._keys[name] for name in names if name in self._keys)

    def use_if(self, name: str, value: str) -> bool:
        if matches := normalized_value(self.text(name)) == value:
            self.use(name)
        return matches

    def apply(self, options: RouteOptions, name: str, field: str, parse: Callable[[str], object]) -> RouteOptions:
        """Return `options` with the annotation's parsed value in `field`, if there is one and a route accepts it."""
        if name not in self._keys:
            return options
        try:
            changed = replace(options, **{field: parse(self.text(name))})
        except InvalidArgument:
            return options
        if any(options_problems(Route(options=changed))):
            return options
        self.use(name)
        return changed


def read_options(annotations: Annotations, manifests: Manifests, spec: Reader) -> IngressOptions:
    options = RouteOptions(allow=_allow_list(annotations))
    options = _with_response_headers(options, annotations, manifests)
    if annotations.use_if("hsts", "true"):
        options = annotations.apply(options, "hsts", "hsts_seconds", lambda _: HSTS_DEFAULT_SECONDS)
    if annotations.use_if("hsts", "false"):
        annotations.use("hsts-max-age")
    else:  # Traefik 1 has no `hsts`
        options = annotations.apply(options, "hsts-max-age", "hsts_seconds", lambda text: int(_seconds(text)))
    redirect = _redirect(annotations, spec)
    if redirect:
        return IngressOptions(replace(options, redirect=redirect), _passwords(annotations, manifests))
    backend = _backend(annotations)
    options = replace(
        _with_limits(options, annotations),
        sticky=_is_sticky(annotations),
        strip_prefix=annotations.use_if("strip-path", "true") or annotations.use_if("rule-type", "pathprefixstrip"),
        backend=backend or "",
    )
    if annotations.use_if("inherit", NO_INHERITANCE):
        options = replace(options, inherit=NO_INHERITANCE)
    return IngressOptions(
        route=options,
        passwords=_passwords(annotations, manifests),
        captured_rests=_captured_rests(annotations, spec),
        redirects_www=annotations.use_if("from-to-www-redirect", "true"),
        names_backend=backend is not None,
    )


def with_service_options(options: IngressOptions, service: Manifest, port: Reader) -> RouteOptions:
    """Return the options for one backend. The Ingress's protocol comes first, then the Service's, then the port's."""
    if options.route.redirect:
        return options.route
    annotations = Annotations(service)
    backend = options.route.backend if options.names_backend else _backend(annotations)
    if backend is None:
        backend = _APP_PROTOCOLS.get(port.text("appProtocol").lower().removeprefix("kubernetes.io/"), "")
    route = annotations.apply(options.route, "timeout-server", "timeout_seconds", _haproxy_seconds)
    return replace(route, backend=backend, sticky=route.sticky or _is_sticky(annotations))


def option_entries(options: RouteOptions) -> dict[str, Value]:
    """Return the options as keys of a stack file's route."""
    values = ((key, option, getattr(options, option.field)) for key, option in VALUE_OPTIONS.items())
    return {
        **{key: option.format(value) for key, option, value in values if value},
        "allow": list(options.allow),
        "strip_prefix": options.strip_prefix or None,
        "sticky": options.sticky or None,
        "response_headers": {header.name: header.value for header in options.response_headers},
    }


def _allow_list(annotations: Annotations) -> tuple[str, ...]:
    _refuse_empty_allow_lists(annotations)
    name = next((name for name in _ALLOW_LISTS if annotations.text(name).lower() not in ("", "none", "false")), None)
    if name is None:
        return ()
    annotations.use(*(other for other in _ALLOW_LISTS if annotations.text(other) == annotations.text(name)))
    try:
        return tuple(dict.fromkeys(map(_network, annotations.text(name).rstrip(",").split(","))))
    except InvalidArgument as error:
        annotations.reader.invalid(annotations.key(name), error)
        return ()


def _refuse_empty_allow_lists(annotations: Annotations) -> None:
    """With such a list, ingress-nginx denies every request."""
    for key, name, value in annotations.items():
        if name in _NGINX_ALLOW_LISTS and value.lower() in ("", "none", "false"):
            annotations.reader.error(key, "is not an IP address or network", "List the networks, or remove it.")


def _network(text: str) -> str:
    with suppress(ValueError):  # parse_network explains it
        text = str(ip_network(text.strip(), strict=False))  # controllers ignore host bits
    return parse_network(text)


def _passwords(annotations: Annotations, manifests: Manifests) -> PasswordSecret | None:
    auth_type = annotations.text("auth-type").lower()
    form = annotations.text("auth-secret-type") or ("auth-map" if auth_type == "basic-auth" else "auth-file")
    reference = annotations.text("auth-secret")
    if auth_type not in ("basic", "basic-auth") or form not in ("auth-file", "auth-map") or not reference:
        return None
    annotations.use("auth-type", "auth-secret", "auth-secret-type", "auth-realm")
    if (secret := _referenced(manifests, "Secret", reference)) is None:
        remedy = "Add the Secret to the input, in the namespace of the Ingress, for example in another file: -c FILE."
        annotations.reader.error(annotations.key("auth-secret"), "refers to a Secret that is not in the input", remedy)
        return None
    return PasswordSecret(secret, "auth" if form == "auth-file" else "")


def _referenced(manifests: Manifests, kind: str, reference: str) -> Manifest | None:
    namespace, _, name = reference.rpartition("/")
    manifest = manifests.get(kind, name)
    return manifest if manifest is not None and (not namespace or manifest.namespace in ("", namespace)) else None


def _with_response_headers(options: RouteOptions, annotations: Annotations, manifests: Manifests) -> RouteOptions:
    def from_config_map(reference: str) -> tuple[ResponseHeader, ...]:
        config_map = _referenced(manifests, "ConfigMap", reference)
        headers: Mapping[str, str] = config_map.root.text_map("data") if config_map else {}
        if not headers or any("$" in value for value in headers.values()):
            raise InvalidArgument("the ConfigMap is missing or uses variables")
        return tuple(ResponseHeader(name, value.strip()) for name, value in headers.items())

    options = annotations.apply(options, "custom-headers", "response_headers", from_config_map)
    return annotations.apply(options, "response-set-header", "response_headers", lambda text: tuple(_headers(text)))


def _headers(text: str) -> Iterator[ResponseHeader]:
    for line in filter(None, map(str.strip, text.splitlines())):
        if (match := _HEADER_LINE.fullmatch(line)) is None:
            raise InvalidArgument("the header is not a constant")
        yield ResponseHeader(match[1], match[2].strip('"'))


def _redirect(annotations: Annotations, spec: Reader) -> str:
    match = _REDIRECT_URL.fullmatch(annotations.text("permanent-redirect"))
    try:
        host = parse_redirect(match[1] if match else "")
    except InvalidArgument:
        return ""
    if match is None or any(rule.text("host").lower() == host for rule in spec.children("rules")):
        return ""
    annotations.use("permanent-redirect")
    if match[2] != "$request_uri":
        annotations.reader.warn(annotations.key("permanent-redirect"), "keeps the path and query of each request here")
    return host


def _with_limits(options: RouteOptions, annotations: Annotations) -> RouteOptions:
    for name in ("proxy-body-size", "client-max-body-size"):
        options = annotations.apply(options, name, "max_body_bytes", parse_bytes)
    for name in ("proxy-read-timeout", "proxy-send-timeout"):
        # The proxy has one timeout for both directions.
        longest = annotations.apply(options, name, "timeout_seconds", _seconds)
        options = max(options, longest, key=lambda candidate: candidate.timeout_seconds)
    if options.timeout_seconds and not annotations.text("proxy-read-timeout"):
        options = replace(options, timeout_seconds=max(options.timeout_seconds, _NGINX_READ_SECONDS))
    if options.timeout_seconds > _DEFAULT_WEBSOCKET_SECONDS:  # in nginx, these timeouts apply to WebSockets too
        options = replace(options, websocket_timeout_seconds=options.timeout_seconds)
    options = annotations.apply(options, "timeout-server", "timeout_seconds", _haproxy_seconds)
    return annotations.apply(options, "timeout-tunnel", "websocket_timeout_seconds", _haproxy_seconds)


def _seconds(text: str) -> float:
    return parse_long_duration(f"{text}s" if text.isdecimal() else text)


def _haproxy_seconds(text: str) -> float:
    return parse_long_duration(f"{text}ms" if text.isdecimal() else text)


def _is_sticky(annotations: Annotations) -> bool:
    matches = [annotations.use_if(name, value) for name, value in _STICKY]
    annotations.use(*_COOKIE_NAMES)
    return any(matches) or any(map(annotations.text, _COOKIE_NAMES))


def _backend(annotations: Annotations) -> str | None:
    """Return None if no annotation names a protocol that the proxy speaks."""
    for name in ("backend-protocol", "service.serversscheme"):
        if (backend := BACKEND_PROTOCOLS.get(annotations.text(name).lower())) is not None:
            annotations.use(name)
            return backend
    has_tls = annotations.use_if("server-ssl", "true") or annotations.use_if("secure-backends", "true")
    if annotations.use_if("server-proto", "h2"):
        return "h2" if has_tls else "h2c"
    return "https" if has_tls else None


def _captured_rests(annotations: Annotations, spec: Reader) -> tuple[str, ...]:
    """Use `rewrite-target` if, for every path of the Ingress, it removes the prefix or changes nothing."""
    target = annotations.text("rewrite-target")
    endings = _CAPTURED_RESTS.get(target, ())
    paths = [item.text("path") for rule in spec.children("rules") for item in rule.child("http").children("paths")]
    if not paths or not all(path.endswith(endings) or (target, path or "/") == ("/", "/") for path in paths):
        return ()
    annotations.use("rewrite-target", "use-regex")
    return endings
