"""Create images from containers and tar archives: `/commit`, `/containers/ID/changes`, and `/images/create` imports."""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import msgspec

from pyswarm.engine.heap import roomy_heap
from pyswarm.engine.http.answers import Answer, WhenGone, json_answer, progress
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.engine.lookup import find_container, is_own
from pyswarm.engine.node import FOR_EVER_SECONDS
from pyswarm.proto.codec.docker.build import passed_on
from pyswarm.proto.codec.docker.members import Members
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, runtime_pb2

routes = Routes()

_MEMBERS = ("User", "WorkingDir", "StopSignal", "Env", "Entrypoint", "Cmd", "Shell", "OnBuild", "Healthcheck")
_MERGED = ("Labels", "ExposedPorts", "Volumes")


@routes.on("GET", "/containers/{name}/changes")
async def changes(request: Request) -> Answer:
    container = await find_container(request.node, request.name)
    found = (
        await request.node.builder.ListChanges(runtime_pb2.ContainerId(id=container.id), timeout=FOR_EVER_SECONDS)
    ).changes
    return json_answer([{"Path": each.path.decode(errors="replace"), "Kind": each.kind} for each in found] or None)


@routes.on("POST", "/commit")
async def commit(request: Request) -> Answer:
    given = await request.json(typed=True)
    container = await find_container(request.node, request.text("container"))
    config: dict[str, Any] = {}
    if is_own(container):
        own = await request.node.local.GetOwnContainer(local_pb2.OwnContainerName(container=container.id))
        config = passed_on(own.spec)
    wanted = pb.CommitContainerRequest(
        id=container.id,
        name=_name(request),
        author=request.text("author"),
        comment=request.text("comment"),
        changes=request.texts("changes"),
        no_pause=not request.flag("pause", True),
        config_json=msgspec.json.encode(_over(config, given)),
    )
    return json_answer(
        {"Id": (await request.node.builder.CommitContainer(wanted, timeout=FOR_EVER_SECONDS)).image_id}, 201
    )


def _over(config: dict[str, Any], given: Members) -> dict[str, Any]:
    sent = {name.lower(): value for name, value in given.sent.items() if value}
    config = config | {name: sent[name.lower()] for name in _MEMBERS if name.lower() in sent}
    for name in _MERGED:
        if isinstance(more := sent.get(name.lower()), dict):
            config[name] = {**config.get(name, {}), **more}
    return config


def _name(request: Request) -> str:
    repository, tag = request.text("repo"), request.text("tag")
    if not repository or not tag:
        return repository
    path, slash, last = repository.rpartition("/")
    return f"{path}{slash}{last.partition(':')[0]}:{tag}"


def import_image(request: Request) -> Answer:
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
        async for piece in request.large_pieces():
            yield pb.ImportImageInput(data=piece)

    async def lines() -> AsyncGenerator[dict[str, str], None]:
        with roomy_heap():
            imported = await request.node.builder.ImportImage(inputs(), timeout=FOR_EVER_SECONDS)
        yield {"status": imported.image_id}

    return progress(lines(), when_gone=WhenGone.NOTICE)
