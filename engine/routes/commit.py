"""Create images from containers and tar archives: `/commit`, `/containers/ID/changes`, and `/images/create` imports."""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import msgspec

from pyswarm.common.docker_api.build import committed_config
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.engine.heap import streaming_heap_thresholds
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import OnDisconnect, Response, json_response, progress
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import find_container, is_standalone
from pyswarm.engine.node import FOREVER_SECONDS
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, runtime_pb2

routes = Routes()

_REPLACED_FIELDS = ("User", "WorkingDir", "StopSignal", "Env", "Entrypoint", "Cmd", "Shell", "OnBuild", "Healthcheck")
_MERGED_FIELDS = ("Labels", "ExposedPorts", "Volumes")


@routes.on("GET", "/containers/{name}/changes")
async def changes(request: Request) -> Response:
    container = await find_container(request.node, request.name)
    response = await request.node.builder.ListChanges(runtime_pb2.ContainerId(id=container.id), timeout=FOREVER_SECONDS)
    rows = [{"Path": change.path.decode(errors="replace"), "Kind": change.kind} for change in response.changes]
    return json_response(rows or None)


@routes.on("POST", "/commit")
async def commit(request: Request) -> Response:
    body = await request.json(typed=True)
    container = await find_container(request.node, request.text("container"))
    config: dict[str, Any] = {}
    if is_standalone(container):
        standalone = await request.node.local.GetOwnContainer(local_pb2.ContainerSelector(container=container.id))
        config = committed_config(standalone.spec)
    rpc_request = pb.CommitContainerRequest(
        id=container.id,
        name=_name(request),
        author=request.text("author"),
        comment=request.text("comment"),
        changes=request.texts("changes"),
        no_pause=not request.flag("pause", True),
        config_json=msgspec.json.encode(_merge_config(config, body)),
    )
    committed = await request.node.builder.CommitContainer(rpc_request, timeout=FOREVER_SECONDS)
    return json_response({"Id": committed.image_id}, 201)


def _merge_config(config: dict[str, Any], body: JsonObject) -> dict[str, Any]:
    sent = {name.lower(): value for name, value in body.sent.items() if value}
    config = config | {name: sent[name.lower()] for name in _REPLACED_FIELDS if name.lower() in sent}
    for name in _MERGED_FIELDS:
        if isinstance(additions := sent.get(name.lower()), dict):
            config[name] = {**config.get(name, {}), **additions}
    return config


def _name(request: Request) -> str:
    repository, tag = request.text("repo"), request.text("tag")
    if not repository or not tag:
        return repository
    path, slash, last = repository.rpartition("/")
    return f"{path}{slash}{last.partition(':')[0]}:{tag}"


def import_image(request: Request) -> Response:
    source = request.text("fromSrc")
    address = "" if source == "-" else source if "://" in source else f"http://{source}"

    async def inputs() -> AsyncIterator[pb.ImportImageInput]:
        yield pb.ImportImageInput(
            name=_name(request),
            comment=request.text("message"),
            changes=request.texts("changes"),
            platform=request.text("platform"),
            address=address,
        )
        async for chunk in request.large_chunks():
            yield pb.ImportImageInput(data=chunk)

    async def lines() -> AsyncGenerator[dict[str, str], None]:
        with streaming_heap_thresholds():
            imported = await request.node.builder.ImportImage(inputs(), timeout=FOREVER_SECONDS)
        yield {"status": imported.image_id}

    return progress(lines(), on_disconnect=OnDisconnect.END_AT_NEXT_WRITE)
