"""BuildKit's two connections: `POST /grpc`, where the client calls this server, and `POST /session` for the reverse."""

from contextlib import aclosing
from functools import partial

from pyswarm.engine.buildkit import grpc_bridge
from pyswarm.engine.buildkit.control import Control, serve_session
from pyswarm.engine.buildkit.session import ID_HEADER
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Hijacked, Response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.http.wire import Wire
from pyswarm.proto.errors import InvalidArgument

routes = Routes()


def _require_h2c_upgrade(request: Request) -> None:
    if request.headers.get("upgrade", "").lower() != "h2c":
        raise InvalidArgument(f"{request.path} requires HTTP/2", remedy="Send `Upgrade: h2c`.")


@routes.on("POST", "/grpc")
async def control(request: Request) -> Response:
    _require_h2c_upgrade(request)

    async def handler(wire: Wire) -> None:
        async with aclosing(Control(request.node)) as calls:
            await grpc_bridge.serve(wire, calls.handlers(), request.node.paths.run)

    return Hijacked(handler, upgrade="h2c")


@routes.on("POST", "/session")
async def session(request: Request) -> Response:
    _require_h2c_upgrade(request)
    request.node.buildkit.sessions.check_unused(request.headers.get(ID_HEADER, ""))
    return Hijacked(partial(serve_session, request.node, request.headers), upgrade="h2c")
