"""Find redirects that never lead to a page (pure).

Only hosts that a route names are followed. A host that merely matches a wildcard may be served elsewhere.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from pyswarm.common.specs.masking import HIDDEN
from pyswarm.common.values.routes import format_address, route_key
from pyswarm.manager.features.routes.table import ServiceRoute
from pyswarm.manager.hidden_names import mask_names
from pyswarm.proto.errors import InvalidArgument

REDIRECTS_MAX: Final = 20
"""Browsers give up after this many."""

_RoutesByKey = Mapping[tuple[str, str, bool], ServiceRoute]


def check_redirects(routes: Sequence[ServiceRoute], written_ids: Collection[str]) -> None:
    """Raise InvalidArgument if a route of a written service is part of an endless series of redirects."""
    by_key = {route_key(entry.route): entry for entry in routes}
    for start in (entry for entry in routes if entry.route.options.redirect):
        chain = _endless_chain(start, by_key)
        if service := next((entry.service for entry in chain if entry.service.id in written_ids), None):
            hosts = _chain_text(chain)
            problem = f"has more than {REDIRECTS_MAX} steps" if len(chain) > REDIRECTS_MAX else "is a cycle"
            raise InvalidArgument(
                f"service {service.spec.name}: the redirect {hosts} {problem}",
                remedy="Redirect each host directly to the host that serves the site.",
            )


def _chain_text(chain: Sequence[ServiceRoute]) -> str:
    """A host is shown if the reader may see its route, or a route that redirects to it."""
    is_visible = [mask_names(entry.service.spec.name) != HIDDEN for entry in chain]
    hosts = (format_address(chain[0].route), *(entry.route.options.redirect for entry in chain))
    steps = zip(hosts, (*is_visible, False), (False, *is_visible), strict=True)
    return " -> ".join(host if is_source or is_target else HIDDEN for host, is_source, is_target in steps)


def _endless_chain(start: ServiceRoute, by_key: _RoutesByKey) -> list[ServiceRoute]:
    """Return the redirects that a request for the path of `start` passes, or nothing if they end."""
    path = start.route.path
    prefixes = [path[:end] for end in range(len(path), -1, -1) if path[end : end + 1] in ("", "/")]
    paths = [(path, True)] * start.route.is_exact_path + [(prefix, False) for prefix in prefixes]
    chain, hosts = [start], {start.route.host}
    while (host := chain[-1].route.options.redirect) not in hosts and len(chain) <= REDIRECTS_MAX:
        entry = next(filter(None, (by_key.get((host, *candidate)) for candidate in paths)), None)
        if entry is None or not entry.route.options.redirect:
            return []
        chain.append(entry)
        hosts.add(host)
    return chain
