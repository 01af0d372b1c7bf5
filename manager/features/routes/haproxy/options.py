"""The rules for a route's redirect, prefix, response headers, compression, timeouts and body limit (pure)."""

from collections.abc import Iterable
from typing import Final

from pyswarm.manager.features.routes.haproxy.escaping import host_text, log_format, quoted
from pyswarm.manager.features.routes.haproxy.forwarding import port_suffix
from pyswarm.manager.features.routes.haproxy.maps import Action, Section
from pyswarm.proto.model.routes import ProxySpec, RouteOptions

_UNSIZED_REQUEST_BYTES_MAX: Final = 64 * 1024
"""A request that does not fit into a buffer leaves more than this in it, whatever the number of its headers."""

_IS_HTTPS: Final = "{ var(txn.scheme) -m str https }"

_TIMEOUT_SECONDS: Final = 300
_WEBSOCKET_TIMEOUT_SECONDS: Final = 3600

_COMPRESSED_TYPES: Final = (
    "text/html text/plain text/css text/csv text/javascript text/markdown text/xml application/javascript"
    " application/json application/ld+json application/manifest+json application/xml application/xhtml+xml"
    " application/rss+xml application/atom+xml application/wasm image/svg+xml"
)
"""HAProxy compares prefixes. "text/" would include text/event-stream."""

_ERROR_PAGES: Final = {
    411: "The request needs a Content-Length header: this route limits uploads, and cannot count a streamed one.",
    413: "The request is too large.",
    502: "The service sent no valid response.",
    503: "The service is unavailable. Try again later.",
    504: "The service did not respond in time.",
}


def default_lines() -> list[str]:
    """Return the lines for the defaults section."""
    return [
        f"timeout client {_TIMEOUT_SECONDS}s",
        f"timeout server {_TIMEOUT_SECONDS}s",
        f"timeout tunnel {_WEBSOCKET_TIMEOUT_SECONDS}s",
        # Older versions have no default page for 411.
        *(f"http-error {_error_page(status)}" for status in _ERROR_PAGES if status != 411),
    ]


def measuring_rules(sections: Iterable[Section]) -> list[str]:
    """Measure a request's headers for the body limit. This must precede every rule that removes a header."""
    is_needed = any(section.options.max_body_bytes for section in sections)
    return ["http-request set-var(txn.bytes) req.hdrs,length"] if is_needed else []


def redirect_rules(spec: ProxySpec, section: Section) -> list[str]:
    """The location's host is never taken from the path: `pathq` is empty or starts with a slash."""
    host = log_format(host_text(section.options.redirect)) if section.options.redirect else "%[var(txn.host)]"

    def rule(scheme: str) -> str:
        return f"http-request redirect location {scheme}://{host}{port_suffix(spec, scheme)}%[pathq] code 308"

    if section.action is not Action.REDIRECT_TO_HTTP:
        return [rule("https")]
    return [f"{rule('https')} if {_IS_HTTPS}", rule("http")]


def forwarding_lines(section: Section) -> list[str]:
    """Return the lines for the options that apply only to requests that go to a service."""
    options = section.options
    timeouts = {"server": options.timeout_seconds, "tunnel": options.websocket_timeout_seconds}
    return [
        *(f"timeout {name} {_milliseconds(seconds)}" for name, seconds in timeouts.items() if seconds),
        *(_body_limit_rules(options) if options.max_body_bytes else ()),
        *(_slash_rules(section.stripped_segments) if section.adds_slash else ()),
        *(_prefix_rules(section.stripped_segments) if section.stripped_segments else ()),
        *(_compression_lines() if options.compress else ()),
    ]


def response_header_rules(options: RouteOptions) -> list[str]:
    """Unlike http-response rules, these also apply to the proxy's own responses."""
    rules = [
        f"http-after-response set-header {quoted(header.name)} {log_format(header.value)}"
        if header.value
        else f"http-after-response del-header {quoted(header.name)}"
        for header in options.response_headers
    ]
    if options.hsts_seconds:
        policy = f"max-age={options.hsts_seconds}"
        rules.append(f"http-after-response set-header strict-transport-security {policy} if {_IS_HTTPS}")
    return rules


def _body_limit_rules(options: RouteOptions) -> list[str]:
    """HAProxy cannot count a body while it forwards it, so a body without a length must fit into one buffer."""
    limit, is_unsized = options.max_body_bytes, "!{ req.fhdr(content-length) -m found }"
    if options.backend in ("h2", "h2c"):
        # A gRPC stream would stall while the proxy waits for its end.
        is_unsized += " !{ req.fhdr(content-type) -m beg application/grpc }"
    wait = _milliseconds(options.timeout_seconds or _TIMEOUT_SECONDS)
    return [
        f"http-request deny deny_status 413 if {{ req.fhdr(content-length) -m int gt {limit} }}",
        f"http-request wait-for-body time {wait} if {is_unsized}",
        f"http-request deny deny_status 413 if {{ req.body_len gt {limit} }}",
        *(f"http-request set-var(txn.bytes) {part},length,add(txn.bytes)" for part in ("method", "url")),
        f"http-request deny {_error_page(411)} if {is_unsized}"
        f" {{ req.body_len,add(txn.bytes) gt {_UNSIZED_REQUEST_BYTES_MAX} }}",
    ]


def _slash_rules(segments: int) -> list[str]:
    """A page's relative links need the slash. Scripts are left alone: some accept text/html, but hardly any XHTML."""
    is_page = f"METH_GET {{ req.hdr(accept) application/xhtml+xml }} {{ path -m reg '^(/[^/]+){{{segments}}}$' }}"
    return [
        f"http-request redirect location %[path]/?%[query] code 302 if {is_page} {{ query -m found }}",
        f"http-request redirect location %[path]/ code 302 if {is_page}",
    ]


def _prefix_rules(segments: int) -> list[str]:
    return [
        f"http-request set-header x-forwarded-prefix /%[var(txn.path),word(1,/,{segments})]",
        # A browser reads a redirect to //host or /\host as one to another site.
        rf"http-request replace-path '^(/+[^/]+){{{segments}}}[/\\]*(.*)' '/\2'",
    ]


def _compression_lines() -> list[str]:
    return [
        "compression algo gzip",
        f"compression type {_COMPRESSED_TYPES}",
        # HAProxy adds Vary only when it compresses, but a cache must not serve the plain response to all clients.
        "http-request set-var(txn.accepts_gzip) bool(1) if { req.hdr(accept-encoding) -m beg gzip }",
        "http-response add-header vary Accept-Encoding if !{ var(txn.accepts_gzip) -m found }"
        f" !{{ res.hdr(vary) -i accept-encoding }} {{ res.fhdr(content-type) -i -m beg {_COMPRESSED_TYPES} }}",
    ]


def _error_page(status: int) -> str:
    text = quoted(f"{_ERROR_PAGES[status]}\n")
    return f"status {status} content-type text/plain string {text} hdr cache-control no-store"


def _milliseconds(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"
