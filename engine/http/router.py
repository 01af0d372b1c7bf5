"""Route requests to handlers. A route module is imported when its part of the API is first requested."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from pyswarm.common.module_table import load_entry
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response

Handler = Callable[[Request], Awaitable[Response]]


@dataclass(frozen=True)
class Route:
    """A route. `before` and `after` are the parts of its path around `{name}`; `after` is None if it has no name."""

    method: str
    before: str
    after: str | None
    handler: Handler
    precondition: int

    @property
    def pattern(self) -> str:
        """The method and path, such as "POST /containers/{name}/start"."""
        return f"{self.method} {self.before}" + ("" if self.after is None else f"{{name}}{self.after}")

    def match_name(self, path: str) -> str | None:
        if self.after is None:
            return "" if path == self.before else None
        fits = len(path) > len(self.before) + len(self.after) and path.startswith(self.before)
        return path[len(self.before) : len(path) - len(self.after)] if fits and path.endswith(self.after) else None


class Routes:
    """The routes of one module, which must name this object `routes`:

    @routes.on("POST", "/containers/{name}/start")
    async def start(request: Request) -> Response: ...
    """

    def __init__(self) -> None:
        self.all: list[Route] = []

    def on(self, method: str, path: str, *, precondition: int = 409) -> Callable[[Handler], Handler]:
        """Register a handler, which keeps running if its client disconnects.

        `precondition` is the HTTP status that the route returns for a FailedPrecondition error.
        """
        before, has_name, after = path.partition("{name}")

        def register(handler: Handler) -> Handler:
            self.all.append(Route(method, before, after if has_name else None, handler, precondition))
            return handler

        return register


class Router:
    def __init__(self, modules: Mapping[str, Sequence[str]], package: str) -> None:
        """`modules` lists the route modules in `package`, by the first segment of the path."""
        self._modules = modules
        self._package = package
        self._loaded: dict[str, list[Route]] = {}

    def find(self, method: str, path: str) -> tuple[Route, str] | None:
        """Return the route and the name in the path. HEAD falls back to the GET route."""
        for route in self._routes(path[1:].partition("/")[0]):
            if route.method == method and (name := route.match_name(path)) is not None:
                return route, name
        return self.find("GET", path) if method == "HEAD" else None

    def _routes(self, segment: str) -> Sequence[Route]:
        if segment in self._modules and segment not in self._loaded:
            tables: list[Routes] = [load_entry(f".{name}:routes", self._package) for name in self._modules[segment]]
            routes = [route for table in tables for route in table.all]
            # Names may contain slashes, so try paths without a name first, then the longest suffix.
            self._loaded[segment] = sorted(routes, key=lambda route: (route.after is not None, -len(route.after or "")))
        return self._loaded.get(segment, ())
