"""The proxy's listeners, the client's address and scheme, and the headers that report them to a service (pure).

`protocol` is that of the listener, "http" or "https". The client's scheme differs from it behind a front: a CDN, load
balancer or other proxy that is trusted to report the client. The container always listens on the standard ports.
"""

from collections.abc import Iterable
from typing import Final

from pyswarm.manager.features.routes.haproxy.escaping import host_text
from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY, PLACEHOLDER_FILE
from pyswarm.proto.model.routes import STANDARD_PORTS, ProxySpec

IS_FORWARDED: Final = "{ var(txn.is_forwarded) -m found }"

_HOPS_MAX: Final = 8
"""How many entries of X-Forwarded-For are read. HAProxy can address at most the last ten values of a header."""

_UNKNOWN_CLIENT: Final = "ipv4(0.0.0.0)"
"""Not the front's own address, which an allow list for a private network could include."""

_TRUSTED: Final = f"-f {FILES_DIRECTORY}/trusted.list"

_REPORTS_TRUNCATION: Final = (
    "version_atleast(3.2) || version_atleast(3.0.9) && version_before(3.1)"
    " || version_atleast(2.8.15) && version_before(2.9)"
)
"""Other versions end a truncated chunked response over HTTP/2 as if it were complete, and no setting changes that."""


def forwarding_files(spec: ProxySpec, uncertified_hosts: Iterable[str]) -> dict[str, str]:
    """Hosts without a certificate get the placeholder: an ACME server that is redirected to HTTPS does not verify it.

    They have a list of their own, because managers read the hosts in certificates.list as having a certificate.
    """
    lines = [f"{PLACEHOLDER_FILE} {host_text(host)}\n" for host in sorted({"placeholder.invalid", *uncertified_hosts})]
    files = {"uncertified.list": "".join(lines)}
    if spec.trusted_proxies:
        files["trusted.list"] = "".join(f"{_as_ipv6(network)}\n" for network in spec.trusted_proxies)
    return files


def bind_lines(spec: ProxySpec, protocol: str) -> list[str]:
    if protocol == "http":
        return _binds(80, "")
    tls = f" ssl crt-list {FILES_DIRECTORY}/certificates.list crt-list {FILES_DIRECTORY}/uncertified.list"
    if not spec.trusted_proxies:  # many fronts send no server name
        tls += " strict-sni"
    with_h2, without_h2 = _binds(443, f"{tls} alpn h2,http/1.1"), _binds(443, f"{tls} alpn http/1.1")
    return [f".if {_REPORTS_TRUNCATION}", *with_h2, ".else", *without_h2, ".endif"]


def client_rules(spec: ProxySpec, protocol: str) -> list[str]:
    """Make `src` the client's address and `txn.scheme` its scheme. These rules run first."""
    rules = [f"http-request set-var(txn.scheme) str({protocol})"]
    if spec.trusted_proxies:
        # After a PROXY header, `src` is the load balancer's client, whose headers count only if it is trusted too.
        rules.append(f"http-request set-var(txn.is_forwarded) bool(true) if {{ src {_TRUSTED} }}")
        rules += _address_rules()
        if spec.accepts_proxy_protocol:
            rules.insert(0, f"tcp-request connection expect-proxy layer4 if {{ src {_TRUSTED} }}")
            # A load balancer that ends TLS without reading HTTP reports only the port to which the client connected.
            rules.append("http-request set-var(txn.scheme) str(https) if { dst_port 443 }")
        for scheme, names in (("http", "http ws"), ("https", "https wss")):
            is_reported = f"{{ req.hdr(x-forwarded-proto,-1) -i -m str {names} }}"
            rules.append(f"http-request set-var(txn.scheme) str({scheme}) if {IS_FORWARDED} {is_reported}")
    if spec.trusted_proxies or _has_other_ports(spec):
        rules += _port_rules()
    if spec.accepts_proxy_protocol and protocol == "http":
        rules.append("http-request set-var(txn.is_forwarded) bool(true) if { dst_port 443 }")
    return [*rules, *_port_suffix_rules(spec, protocol)]


def possible_schemes(spec: ProxySpec, protocol: str) -> tuple[str, ...]:
    """Return the values that `client_rules` can give `txn.scheme`."""
    return ("https", "http") if spec.trusted_proxies else (protocol,)


def challenge_rules(thumbprint: str) -> list[str]:
    """Answer HTTP-01 (RFC 8555, section 8.3). A token has at least 128 bits, in base64url."""
    if not thumbprint:
        return []
    prefix = "/.well-known/acme-challenge/"
    return [
        f'http-request return status 200 content-type text/plain lf-string "%[path,field(4,/)].{thumbprint}"'
        f" if {{ path_beg {prefix} }} {{ path_reg '^{prefix}[A-Za-z0-9_-]{{22,128}}$' }}"
    ]


def header_rules(spec: ProxySpec, protocol: str) -> list[str]:
    """Even a trusted X-Forwarded-Host is replaced, because many fronts pass on the one that the client sent."""
    is_variable = spec.trusted_proxies or _has_other_ports(spec)
    scheme, port = ("%[var(txn.scheme)]", "%[var(txn.port)]") if is_variable else (protocol, STANDARD_PORTS[protocol])
    return [
        *(["http-request set-var(txn.claimed_scheme) req.hdr(x-forwarded-proto,-1)"] if protocol == "http" else []),
        # CGI and WSGI servers read an underscore as a dash.
        "http-request del-header '^(x[-_]forwarded[-_]|x[-_]real[-_]ip$|forwarded$)' -m reg",
        "http-request add-header x-real-ip %[src]",
        "http-request add-header x-forwarded-for %[src]",
        "http-request add-header x-forwarded-host %[req.fhdr(host)]",
        f"http-request add-header x-forwarded-proto {scheme}",
        f"http-request add-header x-forwarded-port {port}",
    ]


def upgrade_rules(*, lacks_certificate: bool) -> list[str]:
    """Answer the requests for which a redirect to HTTPS on the same host would loop, or end in a failed handshake."""
    answer = "content-type text/plain hdr cache-control no-store"
    rules = [
        f'http-request return status 508 {answer} lf-string "A redirect to HTTPS would loop: the proxy at %[src] says'
        " that this request already used HTTPS, but it is not trusted.\\nIf that proxy is yours, add its address to"
        ' `pyswarm proxy update --trusted-proxies`.\\n" if { var(txn.claimed_scheme) -i -m str https wss }'
    ]
    if lacks_certificate:  # a front has its own
        rules.append(
            f'http-request return status 503 {answer} hdr retry-after 30 string "This site is served over HTTPS, and'
            f' has no certificate yet. Try again later.\\n`pyswarm route ls` shows its state.\\n" unless {IS_FORWARDED}'
        )
    return rules


def port_suffix(spec: ProxySpec, scheme: str) -> str:
    """Return what follows the host in a redirect to one of the proxy's own hosts, as a log-format string."""
    return f"%[var(txn.{scheme}_suffix)]" if _has_other_ports(spec) else ""


def _as_ipv6(network: str) -> str:
    """Write an IPv4 network in mapped form. HAProxy would otherwise match 10.0.0.0/8 with 2002:a00::/24 too."""
    address, _, length = network.partition("/")
    return network if ":" in address else f"::ffff:{address}/{96 + int(length or 32)}"


def _binds(port: int, options: str) -> list[str]:
    """The container's start script defines HAS_IPV6 if the kernel has IPv6."""
    return [f"bind :{port}{options}", ".if defined(HAS_IPV6)", f"bind :::{port} v6only{options}", ".endif"]


def _address_rules() -> list[str]:
    """Walk X-Forwarded-For from the right while the address is trusted. An entry that is no address ends the walk."""
    is_trusted = f"{IS_FORWARDED} {{ var(txn.hop) -m ip {_TRUSTED} }}"
    # HAProxy would accept an IPv4 address that is followed by anything, so such an entry is emptied.
    ipv4, ipv6, port = "[0-9]+[.][0-9]+[.][0-9]+[.][0-9]+", "[0-9a-fA-F]*:[0-9a-fA-F:.]+", "(:[0-9]+)?"
    address = rf'regsub("^({ipv4}){port}$|^[[]({ipv6})[]]{port}$|^({ipv6})$|^.+$","\1\3\5")'
    return [
        # HAProxy does not split at a quoted comma, so a client's quote would hide the entries that follow it.
        f"""http-request replace-header x-forwarded-for '^.*"(.*)$' 'invalid\\1' if {IS_FORWARDED}""",
        f"http-request set-var(txn.hop) src if {IS_FORWARDED}",
        *(
            f"http-request set-var(txn.hop) 'req.hdr(x-forwarded-for,-{hop}),{address}' if {is_trusted}"
            for hop in range(1, _HOPS_MAX + 1)
        ),
        f"http-request unset-var(txn.hop) if {is_trusted} {{ req.hdr_cnt(x-forwarded-for) gt {_HOPS_MAX} }}",
        f"http-request set-src {_UNKNOWN_CLIENT} if {IS_FORWARDED}",
        f"http-request set-src var(txn.hop) if {IS_FORWARDED}",
    ]


def _port_rules() -> list[str]:
    """Set `txn.port` to the port in Host, or else to the one that a front reports, or else to the scheme's."""
    set_port, reported = "http-request set-var(txn.port)", "req.hdr(x-forwarded-port,-1)"
    return [
        f"{set_port} str(80)",
        f"{set_port} str(443) if {{ var(txn.scheme) -m str https }}",
        f"{set_port} {reported} if {IS_FORWARDED} {{ {reported} -m reg '^[0-9]{{1,5}}$' }}",
        f"{set_port} req.fhdr(host),field(-1,:) if {{ req.fhdr(host) -m reg ':[0-9]{{1,5}}$' }}",
    ]


def _port_suffix_rules(spec: ProxySpec, protocol: str) -> list[str]:
    """A redirect names a published port only for a client that used one. Other clients came through a front."""
    ports = {"http": spec.http_port, "https": spec.https_port}
    if ports[protocol] in (0, STANDARD_PORTS[protocol]):
        is_direct = f"!{IS_FORWARDED} !{{ fc_rcvd_proxy }}"
    else:
        is_direct = f"{{ req.fhdr(host) -m end :{ports[protocol]} }}"
    return [
        f"http-request set-var(txn.{scheme}_suffix) str(:{port}) if {is_direct}"
        for scheme, port in ports.items()
        if port not in (0, STANDARD_PORTS[scheme])
    ]


def _has_other_ports(spec: ProxySpec) -> bool:
    return spec.http_port not in (0, 80) or spec.https_port not in (0, 443)
