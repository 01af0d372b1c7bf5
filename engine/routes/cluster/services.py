"""`/services`: list, inspect, create, update, remove."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from msgspec.structs import replace

from pyswarm.engine.http.answers import Answer, empty, json_answer
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.images import with_clusters_image
from pyswarm.engine.routes.cluster.managers import (
    called,
    check_version,
    is_told_all,
    list_services,
    manager,
    version_in,
)
from pyswarm.proto.codec.docker.cluster.answers import service_answer
from pyswarm.proto.codec.docker.cluster.changed_spec import changed_spec
from pyswarm.proto.codec.docker.cluster.docker_form import OURS, as_sent_of, at
from pyswarm.proto.codec.docker.cluster.forms import Json
from pyswarm.proto.codec.docker.cluster.read_service import read_service
from pyswarm.proto.codec.docker.cluster.reading import Reading
from pyswarm.proto.codec.docker.cluster.selection import SERVICE_FILTERS, check_words, is_service_kept, stack_in
from pyswarm.proto.codec.docker.image_login import login_of
from pyswarm.proto.codec.messages import NOT_UNDERSTOOD, from_message, to_message
from pyswarm.proto.codec.validate import validate_service_spec
from pyswarm.proto.entropy import SYSTEM_ENTROPY
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, SwarmError
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import UpdateState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import needs_pb2, needs_pb2_grpc, runtime_pb2, types_pb2

routes = Routes()

W = TypeVar("W", pb.CreateServiceRequest, pb.UpdateServiceRequest)

_WARNINGS_SECONDS: Final = 5.0

_LOGIN_STAYS: Final = (
    "the registry login is not handed on to the nodes: each pulls with its own, which `pyswarm login` gives it"
)


@routes.on("GET", "/services")
async def services(request: Request) -> Answer:
    filters = request.filters(*SERVICE_FILTERS)
    check_words(filters)
    listed = await list_services(request.node, stack=stack_in(filters))
    networks, with_status, is_whole = _networks(listed), request.flag("status"), is_told_all(request.node)
    found = []
    for message, status in zip(listed.services, listed.statuses, strict=True):
        if is_service_kept(service := from_message(message, Service), filters):
            counts = {
                "RunningTasks": status.running,
                "DesiredTasks": status.desired,
                "CompletedTasks": status.completed,
            }
            answer = service_answer(service, networks, is_whole=is_whole)
            found.append(answer | ({"ServiceStatus": counts} if with_status else {}))
    return json_answer(found)


@routes.on("GET", "/services/{name}")
async def inspect(request: Request) -> Answer:
    listed = await list_services(request.node, request.name)
    service = from_message(listed.services[0], Service)
    defaults, is_whole = request.flag("insertDefaults"), is_told_all(request.node)
    return json_answer(service_answer(service, _networks(listed), insert_defaults=defaults, is_whole=is_whole))


@routes.on("POST", "/services/create", precondition=400)
async def create(request: Request) -> Answer:
    async with manager(request.node) as control:
        said = Reading((await request.json()).sent)
        spec = read_service(said)
        spec = replace(spec, name=spec.name or f"service_{SYSTEM_ENTROPY.new_id()[:8]}")
        validate_service_spec(spec)
        spec, notes = await with_clusters_image(request.node, spec, _login(request))
        notes += await _volume_warnings(request, spec)
        try:
            made = await _write(control.CreateService, pb.CreateServiceRequest(), spec, said)
        except AlreadyExists as error:
            if not error.message.startswith("a service called"):
                raise
            words = f"name conflicts with an existing object: service {spec.name} already exists"
            raise AlreadyExists(f"rpc error: code = AlreadyExists desc = {words}") from error
    warnings = [*_warnings(request, said), *notes]
    return json_answer({"ID": made.id, **({"Warnings": warnings} if warnings else {})}, 201)


@routes.on("POST", "/services/{name}/update", precondition=400)
async def update(request: Request) -> Answer:
    async with manager(request.node) as control:
        version, rollback = version_in(request, "service"), request.text("rollback", "none")
        if rollback not in ("none", "previous"):
            raise InvalidArgument(f"unrecognized rollback option {rollback}", remedy="Write rollback=previous.")
        said = Reading((await request.json()).sent)
        service = from_message((await list_services(request.node, request.name)).services[0], Service)
        check_version(service.version, version)
        asked = pb.UpdateServiceRequest(id=service.id, version=version, rollback=rollback == "previous")
        if asked.rollback:
            await control.UpdateService(asked)
            return json_answer({"Warnings": None})
        spec = changed_spec(service.spec, said, version=request.version)
        before = service.spec.task_template.container_spec.image
        spec, notes = await with_clusters_image(request.node, spec, _login(request), before=before)
        if spec != service.spec:
            notes += await _volume_warnings(request, spec)
            await _write(control.UpdateService, asked, spec, said)
        elif service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED):
            # This is how Docker resumes a paused update.
            asked.hold = pb.UPDATE_RESUME
            await control.UpdateService(asked)
    return json_answer({"Warnings": [*_warnings(request, said), *notes] or None})


@routes.on("DELETE", "/services/{name}")
async def remove(request: Request) -> Answer:
    async with manager(request.node) as control:
        with called("service", request.name):
            await control.RemoveService(pb.RemoveServiceRequest(id=request.name))
    return empty(200)


async def _write(
    call: Callable[[W], Awaitable[types_pb2.Service]], asked: W, spec: ServiceSpec, said: Reading
) -> types_pb2.Service:
    validate_service_spec(spec)
    asked.spec.CopyFrom(to_message(spec, types_pb2.ServiceSpec))
    asked.as_sent.CopyFrom(to_message(as_sent_of(said.said, spec), types_pb2.AsSent))
    try:
        return await call(asked)
    except InvalidArgument as error:
        if NOT_UNDERSTOOD not in error.message:
            raise
    # The leader runs the first release, and has written nothing.
    asked.ClearField("as_sent")
    return await call(asked)


async def _volume_warnings(request: Request, spec: ServiceSpec) -> list[str]:
    """Return none on an error: either the managers are older, or the write that follows fails and reports it."""
    if not spec.task_template.container_spec.mounts:
        return []
    channel = request.node.channel(request.node.paths.manager_socket)
    stub = needs_pb2_grpc.NeedsStub(channel)
    asked = needs_pb2.ListUnmetNeedsRequest(services=[to_message(spec, types_pb2.ServiceSpec)], only_volumes=True)
    try:
        return list((await stub.ListUnmetNeeds(asked, timeout=_WARNINGS_SECONDS)).warnings)
    except SwarmError:
        return []


def _warnings(request: Request, said: Reading) -> list[str]:
    sent: Json = dict(said.sent)
    ours = [f"{path} is ignored: only pyswarm's own command line sets it" for path in OURS if at(sent, path)]
    return [*ours, _LOGIN_STAYS] if _login(request).ByteSize() else ours


def _login(request: Request) -> runtime_pb2.RegistryLogin:
    return login_of(request.headers.get("x-registry-auth", ""))


def _networks(listed: pb.ListServicesResponse) -> dict[str, Network]:
    return {network.id: from_message(network, Network) for network in listed.networks}
