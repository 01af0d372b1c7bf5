"""`/version`, `/auth` and `/plugins`. Managed plugins are not supported."""

import os
import sys

from pyswarm.common.docker_api.versions import version_json
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY, normalize_registry
from pyswarm.engine.docker_json.registry_auth import login_in
from pyswarm.engine.http.errors import HttpError
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.registry_errors import docker_registry_errors
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_LOGIN_SECONDS = 120.0


@routes.on("GET", "/version")
async def version(request: Request) -> Response:
    system, python = os.uname(), ".".join(map(str, sys.version_info[:3]))
    newest = request.node.newest_version
    return json_response(version_json(newest, architecture=system.machine, kernel=system.release, python=python))


@routes.on("POST", "/auth")
async def check_login(request: Request) -> Response:
    """Only validates the credentials: the client stores them, and sends them with each pull."""
    body = await request.json()
    if not (login := login_in(body.sent).password):
        raise InvalidArgument("login requires a username and a password", remedy="Send both.")
    rpc_request = pb.CheckLoginRequest(
        registry=normalize_registry(body.text("serveraddress") or DEFAULT_REGISTRY), login=login
    )
    try:
        with docker_registry_errors(rpc_request.registry):
            await request.node.runtime.CheckLogin(rpc_request, timeout=_LOGIN_SECONDS)
    except PermissionDenied as error:
        raise HttpError(401, f"unauthorized: {error.message}") from error
    return json_response({"IdentityToken": "", "Status": "Login Succeeded"})


@routes.on("GET", "/plugins")
async def plugins(_: Request) -> Response:
    return json_response([])


@routes.on("GET", "/plugins/privileges")
@routes.on("POST", "/plugins/pull")
@routes.on("POST", "/plugins/create")
async def add_plugin(_: Request) -> Response:
    raise HttpError(501, "managed plugins are not supported", remedy="Run the volume plugin as a process on the host.")


@routes.on("GET", "/plugins/{name}/json")
@routes.on("DELETE", "/plugins/{name}")
@routes.on("POST", "/plugins/{name}/enable")
@routes.on("POST", "/plugins/{name}/disable")
@routes.on("POST", "/plugins/{name}/push")
@routes.on("POST", "/plugins/{name}/set")
@routes.on("POST", "/plugins/{name}/upgrade")
async def plugin(request: Request) -> Response:
    raise NotFound(f'plugin "{request.name}" not found')
