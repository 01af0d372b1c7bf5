"""The rules and sections for `basic_auth` (pure).

A hash blocks one of HAProxy's threads, and every site waits for it. Credentials that were right are therefore cached.
All others must pass three limits before they are hashed: on the client's failures, on the time spent for the route's
secret, and on the time spent for all secrets.

`Authorization` is removed, because Grafana and others try it against their own users, and services can share a secret.
The hashes are in haproxy.cfg, which is then a secret. A second file would change the container's command, and a task
with the old command could not load the new rules while it is being replaced.
"""

from collections.abc import Mapping
from typing import Final

from pyswarm.manager.features.routes.haproxy.escaping import quoted
from pyswarm.manager.features.routes.haproxy.files import digest
from pyswarm.manager.features.routes.htpasswd import PasswordFile
from pyswarm.proto.model.routes import RouteOptions

FAILURES_MAX: Final = 10
FAILURE_WINDOW_SECONDS: Final = 10

SECRET_PERCENT: Final = 10
TOTAL_PERCENT: Final = 25
"""The shares of one thread's time for the hashes of one secret, and of all."""

BURST_SECONDS: Final = 2
"""How far ahead a share may be spent."""

_HEADER_BYTES_MAX: Final = 256
"""The cost of SHA-crypt grows with the length of the password."""

_CACHE: Final = "verified-credentials"
_FAILURES: Final = "password-failures"

_IS_PREFLIGHT: Final = "{ var(txn.is_preflight) -m found }"
_PREFLIGHT_HEADERS: Final = (
    *(f"access-control-allow-{name}" for name in ("origin", "methods", "headers", "credentials", "private-network")),
    "access-control-max-age",
)


def password_rules(secret_name: str, passwords: PasswordFile | None, options: RouteOptions) -> list[str]:
    """`passwords` is None if the secret is missing or invalid."""
    if passwords is None:
        return ["http-request deny deny_status 503 if TRUE"]  # without a condition, HAProxy warns of the rules after it
    name, client = digest(secret_name), "src,ipmask(32,64)"
    challenge = f"http-request auth realm restricted-{name[:8]}"
    too_many = (
        'http-request return status 429 content-type text/plain string "Too many password attempts.\\n"'
        f" hdr retry-after {FAILURE_WINDOW_SECONDS}"
    )
    is_new = "!{ var(txn.is_verified) -m bool }"
    shares = {f"proc.hashing_{name}": SECRET_PERCENT, "proc.hashing": TOTAL_PERCENT}
    or_preflight = f" || {_IS_PREFLIGHT}" if options.cors_preflight else ""
    rules = [
        *(_preflight_rules() if options.cors_preflight else ()),
        # With two headers, HAProxy would check one and cache the other.
        f"{challenge} unless {{ req.fhdr_cnt(authorization) eq 1 }} {{ http_auth_type -i -m str basic }}"
        f" {{ req.fhdr(authorization),length le {_HEADER_BYTES_MAX} }}{or_preflight}",
        "http-request set-var(txn.credentials)"
        f" req.fhdr(authorization),concat(:{digest(repr(passwords.hashes))}),sha2,hex",
        f"http-request set-var(txn.is_verified) var(txn.credentials),in_table({_CACHE})",
        f"{too_many} if {is_new} {{ {client},table_http_req_rate({_FAILURES}) ge {FAILURES_MAX} }}",
        f"http-request set-var(txn.now) date(0,ms) if {is_new}",
    ]
    # Each variable holds the time at which its share has paid for all hashes so far (a leaky bucket).
    for variable in shares:
        debt = f"var({variable},0),sub(txn.now)"
        # Only a clock that was set back explains a minute of debt.
        rules.append(f"http-request set-var({variable}) var(txn.now) if {is_new} !{{ {debt} -m int 0:60000 }}")
        rules.append(f"{too_many} if {is_new} {{ {debt} gt {BURST_SECONDS * 1000} }}")
    for variable, percent in shares.items():
        charge = passwords.check_milliseconds * 100 // percent
        rules.append(f"http-request set-var({variable}) var({variable}),add({charge}) if {is_new}")
    return [
        *rules,
        f"http-request set-var(txn.is_verified) http_auth(users-{name}) if {is_new}",
        f"http-request track-sc1 {client} table {_FAILURES} if {is_new}",
        f"{challenge} if {is_new}",
        f"http-request track-sc1 var(txn.credentials) table {_CACHE}",
        "http-request set-header x-forwarded-user %[http_auth_user]",
        "http-request del-header authorization",
        *([f"http-request del-header x-forwarded-user if {_IS_PREFLIGHT}"] if options.cors_preflight else ()),
    ]


def password_sections(password_files: Mapping[str, PasswordFile]) -> list[str]:
    """Return the user lists and the tables. The cache outlives a reload through the peers section in statistics.py."""
    if not password_files:
        return []
    sections = [
        f"backend {_CACHE}\n    stick-table type string len 64 size 100k expire 24h peers reloads\n",
        f"backend {_FAILURES}\n"
        f"    stick-table type ipv6 size 100k expire 1m store http_req_rate({FAILURE_WINDOW_SECONDS}s)\n",
    ]
    for name, passwords in sorted(password_files.items()):
        users = (f"    user {quoted(user)} password '{hashed}'\n" for user, hashed in passwords.hashes.items())
        sections.append(f"userlist users-{digest(name)}\n{''.join(users)}")
    return sections


def _preflight_rules() -> list[str]:
    """Let a preflight pass, and return only its CORS headers: many services answer OPTIONS as they answer GET."""
    variables = {header: f"txn.{header.replace('-', '_')}" for header in _PREFLIGHT_HEADERS}
    headers = "".join(f" hdr {header} %[var({variable})]" for header, variable in variables.items())
    return [
        # HTTP/2 announces a body in no header. Credentials would be cached as correct without a check.
        "http-request wait-for-body time 10s at-least 1 if METH_OPTIONS !{ req.fhdr(authorization) -m found }",
        "http-request set-var(txn.is_preflight) bool(1) if METH_OPTIONS !{ req.fhdr(authorization) -m found }"
        " { req.fhdr(origin) -m found } { req.fhdr(access-control-request-method) -m found } { req.body_len eq 0 }"
        " !{ req.fhdr(upgrade) -m found } !{ req.hdr_names -i -m reg 'x[-_](http[-_])?method' }",
        f"http-request set-var(txn.is_verified) bool(1) if {_IS_PREFLIGHT}",
        *(f"http-response set-var({name}) res.fhdr({header}) if {_IS_PREFLIGHT}" for header, name in variables.items()),
        f"http-response return status 204{headers} if {_IS_PREFLIGHT}",
    ]
