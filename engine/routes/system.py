"""`/version`, `/auth` and `/plugins`. Managed plugins are not supported."""

import os
import sys

from pyswarm.engine.http.answers import Answer, json_answer
from pyswarm.engine.http.failures import Refused
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.proto.codec.docker.image_login import login_in
from pyswarm.proto.codec.docker.versions import version_json
from pyswarm.proto.codec.image_reference import DEFAULT_REGISTRY, registry_at
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_LOGIN_SECONDS = 120.0


@routes.on("GET", "/version")
async def version(request: Request) -> Answer:
    system, python = os.uname(), ".".join(map(str, sys.version_info[:3]))
    newest = request.node.newest_version
    return json_answer(version_json(newest, architecture=system.machine, kernel=system.release, python=python))


@routes.on("POST", "/auth")
async def check_login(request: Request) -> Answer:
    """Only validates the credentials: the client stores them, and sends them with each pull."""
    sent = await request.json()
    if not (login := login_in(sent.sent).password):
        raise InvalidArgument("a login can be checked by its username and password only", remedy="Send both.")
    asked = pb.CheckLoginRequest(registry=registry_at(sent.text("serveraddress") or DEFAULT_REGISTRY), login=login)
    try:
        await request.node.runtime.CheckLogin(asked, timeout=_LOGIN_SECONDS)
    except PermissionDenied as error:
        raise Refused(401, f"unauthorized: {error.message}") from error
    return json_answer({"IdentityToken": "", "Status": "Login Succeeded"})


@routes.on("GET", "/plugins")
async def plugins(_: Request) -> Answer:
    return json_answer([])


@routes.on("GET", "/plugins/privileges")
@routes.on("POST", "/plugins/pull")
@routes.on("POST", "/plugins/create")
async def add_plugin(_: Request) -> Answer:
    raise Refused(501, "managed plugins are not supported", remedy="Run a volume plugin as a program of the machine.")


@routes.on("GET", "/plugins/{name}/json")
@routes.on("DELETE", "/plugins/{name}")
@routes.on("POST", "/plugins/{name}/enable")
@routes.on("POST", "/plugins/{name}/disable")
@routes.on("POST", "/plugins/{name}/push")
@routes.on("POST", "/plugins/{name}/set")
@routes.on("POST", "/plugins/{name}/upgrade")
async def plugin(request: Request) -> Answer:
    raise NotFound(f'plugin "{request.name}" not found')
