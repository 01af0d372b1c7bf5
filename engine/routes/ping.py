"""`/_ping`, which every client calls first. It needs no other daemon."""

from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Buffered, Response
from pyswarm.engine.http.router import Routes

routes = Routes()


@routes.on("GET", "/_ping")
async def ping(_: Request) -> Response:
    headers = {"Cache-Control": "no-cache, no-store, must-revalidate", "Pragma": "no-cache", "Builder-Version": "2"}
    return Buffered(200, b"OK", "text/plain; charset=utf-8", headers)
