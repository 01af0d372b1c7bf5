"""The rules that refuse requests (pure). See also passwords.py and spellings.py."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from pyswarm.manager.features.routes.haproxy.escaping import path_text, quoted
from pyswarm.manager.features.routes.haproxy.files import FILES_DIRECTORY
from pyswarm.manager.features.routes.haproxy.maps import Backend, Entry, Section, route_id
from pyswarm.manager.features.routes.haproxy.passwords import password_rules
from pyswarm.manager.features.routes.haproxy.spellings import SPELLINGS_MAP, refused_keys, spelling_rules
from pyswarm.manager.features.routes.htpasswd import PasswordFile


def request_rules() -> list[str]:
    """Set `txn.host` and `txn.path`, by which the route is looked up, and keep requests from leaving that route."""
    return [
        "http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower",
        "http-request set-var(txn.path) path",
        # Either could reach a path of a service that has no route.
        "http-request deny status 400 if { req.fhdr(host) -m sub / @ }",
        "http-request deny status 400 if { var(txn.path) -m sub .. %2e %2E }"
        " { var(txn.path) -i -m reg '(/|%2f)([.]|%2e){2}(/|%2f|;|$)' }",
        # The proxy would not see the requests inside the upgraded connection, which can name any host and path.
        "http-request del-header upgrade if { req.hdr(upgrade) -i -m beg h2 }",
    ]


def access_rules(section: Section, password_files: Mapping[str, PasswordFile]) -> list[str]:
    """Return the rules that run before a section redirects, forwards or reports that the service is unavailable."""
    allow, secret_name = section.options.allow, section.options.basic_auth
    return [
        *(_allow_rules(allow) if allow else ()),
        *(spelling_rules() if section.is_guarded else ()),
        *(password_rules(secret_name, password_files.get(secret_name), section.options) if secret_name else ()),
    ]


def access_files(entries: Mapping[str, Mapping[str, Entry]]) -> dict[str, str]:
    """Return the map of the paths that guarded routes refuse, if there are such routes."""
    all_entries = [entry for by_key in entries.values() for entry in by_key.values()]
    guarded = [entry.backend for entry in all_entries if entry.section.is_guarded]
    protected = [entry.backend for entry in all_entries if entry.section.options.is_protected]
    return {SPELLINGS_MAP: spellings_map(guarded, protected)} if guarded else {}


def spellings_map(guarded: Iterable[Backend], protected: Iterable[Backend]) -> str:
    by_host: defaultdict[str, list[Backend]] = defaultdict(list)
    for backend in protected:
        if not backend.route.options.redirect:
            by_host[backend.route.host].append(backend)
    lines = set()
    for backend in guarded:
        route = backend.route
        for other in by_host[route.host]:
            has_same_target = (backend.address, route.target_port) == (other.address, other.route.target_port)
            for key in refused_keys(route, other.route, has_same_target=has_same_target):
                lines.add(f"{route_id(route)}{path_text(key.rstrip('?'))}{'?' if key.endswith('?') else ''} refused\n")
    return "".join(sorted(lines))


def with_generation_check(files: Mapping[str, str], sections: Sequence[Section], generation: str) -> dict[str, str]:
    """Make HAProxy refuse a mixture of old and new files, if any route is protected or in maintenance.

    The agent replaces all files in one step, but HAProxy opens them one by one. The last that it opens is named after
    the generation, so it is missing if that step came in between.
    """
    if not any(section.options.is_protected or section.page_number for section in sections):
        return dict(files)
    name = f"{generation}.stamp"
    check = f"\nbackend generation\n    acl is_complete str() -m str -f {FILES_DIRECTORY}/{name}\n"
    return {**files, "haproxy.cfg": files["haproxy.cfg"] + check, name: f"{generation}\n"}


def _allow_rules(networks: Sequence[str]) -> list[str]:
    """HAProxy would compare addresses across families: ::/0 with IPv4 clients, and 10.0.0.0/8 with 2002:a00::/24."""
    is_ipv4 = "{ src ::ffff:0:0/96 }"
    acls = {network: "allowed_ipv6" if ":" in network else "allowed_ipv4" for network in networks}
    conditions = {"allowed_ipv4": is_ipv4, "allowed_ipv6": f"!{is_ipv4}"}
    is_allowed = " || ".join(f"{conditions[name]} {name}" for name in sorted(set(acls.values())))
    return [
        *(f"acl {name} src {quoted(network)}" for network, name in acls.items()),
        # The address shows a user that the proxy sees a front or an IPv6 address instead of the expected one.
        'http-request deny status 403 content-type text/plain lf-string "Access from %[src] is not allowed.\\n"'
        f" hdr cache-control no-store unless {is_allowed}",
    ]
