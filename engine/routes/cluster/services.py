"""`/services`: list, inspect, create, update, remove."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.clients.image_pinning import LOCAL, RELOADED, ImagePinner
from pyswarm.common.docker_api.cluster.list_filters import (
    SERVICE_FILTERS,
    check_filter_values,
    service_matches,
    stack_in,
)
from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.specs.constraint import preference_warnings
from pyswarm.common.specs.log_settings import log_driver_warnings
from pyswarm.common.specs.port_access import ports_left_open
from pyswarm.common.specs.port_notices import docker_client_notices
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.specs.storage.replica_volumes import without_added_volumes
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.engine.docker_json.docker_form import PYSWARM_FIELDS, as_sent_of, at
from pyswarm.engine.docker_json.merge_update import as_shown, merge_service_update, without_manual_scaling
from pyswarm.engine.docker_json.read_service import read_service, spread_descriptors
from pyswarm.engine.docker_json.registry_auth import login_of
from pyswarm.engine.docker_json.responses import service_response
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.managers import (
    check_version,
    docker_not_found,
    has_full_view,
    list_services,
    manager,
    requested_version,
)
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, Reason, SwarmError
from pyswarm.proto.model.objects import Network, Service
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import PublishMode, UpdateState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import needs_pb2, needs_pb2_grpc, runtime_pb2, types_pb2

routes = Routes()

W = TypeVar("W", pb.CreateServiceRequest, pb.UpdateServiceRequest)
_Update = Callable[[pb.UpdateServiceRequest], Awaitable[types_pb2.Service]]

_WARNINGS_SECONDS: Final = 5.0


@routes.on("GET", "/services")
async def services(request: Request) -> Response:
    filters = request.filters(*SERVICE_FILTERS)
    check_filter_values(filters)
    listing = await list_services(request.node, stack=stack_in(filters))
    networks, with_status, has_all_fields = _networks(listing), request.flag("status"), has_full_view(request.node)
    results = []
    for message, status in zip(listing.services, listing.statuses, strict=True):
        if service_matches(service := from_message(message, Service), filters):
            counts = {
                "RunningTasks": status.running,
                "DesiredTasks": status.desired,
                "CompletedTasks": status.completed,
            }
            result = service_response(service, networks, replicas=status.desired, has_all_fields=has_all_fields)
            results.append(result | ({"ServiceStatus": counts} if with_status else {}))
    return json_response(results)


@routes.on("GET", "/services/{name}")
async def inspect(request: Request) -> Response:
    listing = await list_services(request.node, request.name)
    service = from_message(listing.services[0], Service)
    defaults, has_all_fields = request.flag("insertDefaults"), has_full_view(request.node)
    replicas = listing.statuses[0].desired
    return json_response(
        service_response(
            service, _networks(listing), replicas=replicas, insert_defaults=defaults, has_all_fields=has_all_fields
        )
    )


@routes.on("POST", "/services/create", precondition=400)
async def create(request: Request) -> Response:
    async with manager(request.node) as control:
        body = RecordingObject((await request.json()).sent)
        spec = read_service(body)
        spec = replace(spec, name=spec.name or f"service_{SYSTEM_ENTROPY.new_id()[:8]}")
        validate_service_spec(spec)
        spec, notes = await _pin_image(request, spec, None)
        notes += [*log_driver_warnings(spec), *await _manager_warnings(request, spec)]
        rpc_request = pb.CreateServiceRequest()
        _add_login(request, rpc_request, spec)
        try:
            async with docker_port_conflict(request.node, spec):
                created = await _write(control.CreateService, rpc_request, spec, body)
        except AlreadyExists as error:
            if error.reason != Reason.NAME_TAKEN:
                raise
            conflict = f"name conflicts with an existing object: service {spec.name} already exists"
            raise AlreadyExists(f"rpc error: code = AlreadyExists desc = {conflict}") from error
    warnings = [*_warnings(body), *notes, *docker_client_notices(from_message(created, Service))]
    return json_response({"ID": created.id, **({"Warnings": warnings} if warnings else {})}, 201)


@routes.on("POST", "/services/{name}/update", precondition=400)
async def update(request: Request) -> Response:
    async with manager(request.node) as control:
        version, rollback = requested_version(request, "service"), request.text("rollback", "none")
        if rollback not in ("none", "previous"):
            raise InvalidArgument(f"unrecognized rollback option {rollback}", remedy="Use rollback=previous.")
        body = RecordingObject((await request.json()).sent)
        listing = await list_services(request.node, request.name)
        service = _as_written(from_message(listing.services[0], Service))
        if version > service.version:  # the leader decides whether an earlier version still applies
            check_version(service.version, version)
        _check_registry_auth_from(request, service)
        rpc_request = pb.UpdateServiceRequest(id=service.id, version=version, rollback=rollback == "previous")
        if rpc_request.rollback:
            return json_response({"Warnings": await _roll_back(control.UpdateService, rpc_request, service) or None})
        user_agent = request.headers.get("user-agent", "")
        spec = merge_service_update(service.spec, body, version=request.versions.oldest, user_agent=user_agent)
        spec, notes = await _pin_image(request, spec, service.spec)
        spec, scaling_notes = without_manual_scaling(service.spec, spec, current=listing.statuses[0].desired)
        notes += scaling_notes
        _add_login(request, rpc_request, spec)
        written = service
        is_paused = service.update_status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
        # Even an unchanged deploy brings the defaults that an upgrade has left to it.
        gets_defaults = bool(service.deferred_defaults or ports_left_open(service)) and not (
            is_paused or service.is_stopped
        )
        if spec != as_shown(service) or gets_defaults:
            rpc_request.removes_newer_fields = previous_release.MANAGERS_NEED_CLIENT_FLAGS
            notes += [*log_driver_warnings(spec), *await _manager_warnings(request, spec)]
            async with docker_port_conflict(request.node, spec, service.id):
                written = from_message(await _write(control.UpdateService, rpc_request, spec, body), Service)
            notes += default_warnings(stored=service.spec, requested=spec, written=written.spec)
        elif is_paused:
            # This is how Docker resumes a paused update.
            rpc_request.hold = pb.UPDATE_RESUME
            await control.UpdateService(rpc_request)
        else:
            rpc_request.is_repeated = True
            await control.UpdateService(rpc_request)
    return json_response({"Warnings": [*_warnings(body), *notes, *docker_client_notices(written)] or None})


@routes.on("DELETE", "/services/{name}")
async def remove(request: Request) -> Response:
    async with manager(request.node) as control:
        with docker_not_found("service", request.name):
            await control.RemoveService(pb.RemoveServiceRequest(id=request.name))
    return empty(200)


def _as_written(service: Service) -> Service:
    """The client has not seen the mounts that the managers have added, and they add them again."""
    template = without_added_volumes(service.spec.task_template)
    return replace(service, spec=replace(service.spec, task_template=template))


async def _roll_back(call: _Update, rpc_request: pb.UpdateServiceRequest, service: Service) -> list[str]:
    """Return to the `PreviousSpec` that the client sees, and return warnings.

    Scripts roll back whatever they last sent. If that changed nothing, they must not get an older version instead.
    """
    if not service.is_update_repeated:
        await call(rpc_request)
        return []
    await call(pb.UpdateServiceRequest(id=service.id, version=rpc_request.version, is_repeated=False))
    remedy = ". Roll back again to undo the last real change" if service.previous_spec is not None else ""
    return [f"nothing was rolled back: the last update of {service.spec.name} changed nothing{remedy}"]


async def _write(
    call: Callable[[W], Awaitable[types_pb2.Service]], rpc_request: W, spec: ServiceSpec, body: RecordingObject
) -> types_pb2.Service:
    validate_service_spec(spec)
    rpc_request.spec.CopyFrom(to_message(spec, types_pb2.ServiceSpec))
    rpc_request.has_port_labels = previous_release.managers_ignore_port_labels(spec.labels)
    rpc_request.as_sent.CopyFrom(to_message(as_sent_of(body.recorded, spec), types_pb2.AsSent))
    return await call(rpc_request)


async def _pin_image(request: Request, spec: ServiceSpec, stored: ServiceSpec | None) -> tuple[ServiceSpec, list[str]]:
    """Return the spec with its image pinned as the CLI would, and messages for the client. Raises InvalidReference."""
    node, image = request.node, spec.task_template.container_spec.image
    deployed, pin_when = () if stored is None else (stored,), LOCAL
    if stored is not None and image == stored.task_template.container_spec.image:
        if spec.task_template.force_update == stored.task_template.force_update:
            return spec, []
        pin_when = RELOADED
    record = node.record()
    if record is None or not image:
        return spec, []
    # Without the runtime, an operator can neither use an image that only this node has nor push it to the cluster.
    runtime = node.channel(node.paths.runtime_socket) if node.has_local_access else None
    pinner = ImagePinner(
        open_runtime=partial(nullcontext, runtime),
        manager=node.channel(node.paths.manager_socket),
        node_id=lambda: record.node_id,
        logins={parse_reference(image).registry: _login(request)},
    )
    result = await pinner.pin([spec], deployed=deployed, when=pin_when)
    return result.specs[0], [*result.notes, *result.warnings]


async def _manager_warnings(request: Request, spec: ServiceSpec) -> list[str]:
    """Fetch the managers' warnings. Errors are ignored: the write will fail too."""
    has_ports = spec.endpoint_spec.ports or spec.endpoint_spec.routes
    if not (mounts_of(spec.task_template) or spec.mode.is_per_node or has_ports):
        return []
    channel = request.node.channel(request.node.paths.manager_socket)
    stub = needs_pb2_grpc.NeedsStub(channel)
    rpc_request = needs_pb2.ListUnmetNeedsRequest(services=[to_message(spec, types_pb2.ServiceSpec)], only_volumes=True)
    try:
        return list((await stub.ListUnmetNeeds(rpc_request, timeout=_WARNINGS_SECONDS)).warnings)
    except SwarmError:
        return []


def _warnings(body: RecordingObject) -> list[str]:
    sent: Json = dict(body.sent)
    ignored = [path for path in PYSWARM_FIELDS if at(sent, path)]
    return [
        *(f"{path} is ignored: it can only be set with the pyswarm CLI" for path in ignored),
        *preference_warnings(spread_descriptors(RecordingObject(body.sent).inner("TaskTemplate").inner("Placement"))),
    ]


def _add_login(request: Request, rpc_request: W, spec: ServiceSpec) -> None:
    """Add the login in `X-Registry-Auth`, if any, for the registry of the service's image."""
    login, image = _login(request), spec.task_template.container_spec.image
    if login.ByteSize() and image:
        rpc_request.logins[parse_reference(image).registry].CopyFrom(login)


def _check_registry_auth_from(request: Request, service: Service) -> None:
    """Validate `registryAuthFrom`. Both values work alike: a service keeps the logins of both its specs."""
    source = request.text("registryAuthFrom", "spec")
    if _login(request).ByteSize() or source in ("", "spec"):
        return
    if source != "previous-spec":
        raise InvalidArgument("unsupported registryAuthFrom value", remedy="Use spec or previous-spec.")
    if service.previous_spec is None and not service.is_update_repeated:
        raise InvalidArgument("service does not have a previous spec", remedy="Use registryAuthFrom=spec.")


def _login(request: Request) -> runtime_pb2.RegistryLogin:
    return login_of(request.headers.get("x-registry-auth", ""))


def _networks(listing: pb.ListServicesResponse) -> dict[str, Network]:
    return {network.id: from_message(network, Network) for network in listing.networks}


@asynccontextmanager
async def docker_port_conflict(node: Node, spec: ServiceSpec, service_id: str = "") -> AsyncIterator[None]:
    """Reword a port conflict in Docker's terms, looking up the other service's id and publish mode for the message."""
    try:
        yield
    except AlreadyExists as error:
        if error.reason == Reason.NAME_TAKEN:
            raise
        others = (from_message(s, Service) for s in (await list_services(node)).services if s.id != service_id)
        if (conflict := port_conflict(spec, others)) is None:
            raise
        raise InvalidArgument(f"rpc error: code = InvalidArgument desc = {conflict}", remedy=error.remedy) from error


def port_conflict(spec: ServiceSpec, others: Iterable[Service]) -> str | None:
    """Describe the first port of `spec` that is taken. Two ports in host mode may share a number."""
    requested = [port for port in spec.endpoint_spec.ports if port.published_port]
    for service in others:
        for used in (*service.spec.endpoint_spec.ports, *service.ports):
            is_ingress = used.publish_mode is PublishMode.INGRESS
            if any(
                (port.published_port, port.protocol) == (used.published_port, used.protocol)
                and (is_ingress or port.publish_mode is PublishMode.INGRESS)
                for port in requested
            ):
                return (
                    f"port '{used.published_port}' is already in use by service '{service.spec.name}' ({service.id}) "
                    f"as {'an ingress' if is_ingress else 'a host-published'} port"
                )
    return None
