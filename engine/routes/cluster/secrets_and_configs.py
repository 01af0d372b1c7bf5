"""`/secrets` and `/configs`: list, inspect, create, relabel, remove. Only on managers."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from pyswarm.common.docker_api.cluster.list_filters import PAYLOAD_FILTERS, payload_matches
from pyswarm.common.docker_api.cluster.payload_json import payload_json, read_payload
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.managers import check_version, docker_not_found, manager, requested_version
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, Reason
from pyswarm.proto.model.objects import VERSION_LABEL, VERSION_OF_LABEL, Config, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

routes = Routes()


async def _list(kind: str, request: Request) -> Response:
    filters = request.filters(*PAYLOAD_FILTERS)
    candidates = await _fetch(kind, request, name_prefixes=filters.values("name") or filters.values("names"))
    return json_response([payload_json(item) for item in candidates if payload_matches(item, filters)])


async def _inspect(kind: str, request: Request) -> Response:
    return json_response(payload_json((await _fetch(kind, request, request.name))[0]))


async def _create(kind: str, request: Request) -> Response:
    async with manager(request.node) as control:
        body = RecordingObject((await request.json()).sent)
        with _docker_errors(kind, body.text("Name")):
            if kind == "secret":
                secret = read_payload(body, SecretSpec)
                rpc_request = pb.CreateSecretRequest(spec=to_message(secret, types_pb2.SecretSpec), data=secret.data)
                id = (await control.CreateSecret(rpc_request)).id
            else:
                config = to_message(read_payload(body, ConfigSpec), types_pb2.ConfigSpec)
                id = (await control.CreateConfig(pb.CreateConfigRequest(spec=config))).id
    return json_response({"ID": id}, 201)


async def _update(kind: str, request: Request) -> Response:
    async with manager(request.node) as control:
        version = requested_version(request, kind)
        sent = read_payload(RecordingObject((await request.json()).sent), ConfigSpec)
        (stored,) = await _fetch(kind, request, request.name)
        check_version(stored.version, version)
        spec = stored.spec
        changes_data = isinstance(stored, Config) and sent.data not in (b"", spec.data)
        if changes_data or sent.name not in ("", spec.name) or sent.template_driver not in ("", spec.template_driver):
            raise InvalidArgument(
                "only updates to Labels are allowed", remedy=f"Create a new {kind} with another name."
            )
        labels = {**sent.labels, **{k: v for k, v in spec.labels.items() if k in (VERSION_OF_LABEL, VERSION_LABEL)}}
        # Only the managers can compare a secret's data with what was sent.
        if isinstance(stored, Secret) and (sent.data or labels != spec.labels):
            rpc_request = pb.UpdateSecretRequest(id=stored.id, version=version, labels=labels, same_data=sent.data)
            await control.UpdateSecret(rpc_request)
        elif labels != spec.labels:
            await control.UpdateConfig(pb.UpdateConfigRequest(id=stored.id, version=version, labels=labels))
    return empty(200)


async def _remove(kind: str, request: Request) -> Response:
    async with manager(request.node) as control:
        with docker_not_found(kind, request.name), _docker_errors(kind, request.name):
            if kind == "secret":
                await control.RemoveSecret(pb.RemoveSecretRequest(id=request.name))
            else:
                await control.RemoveConfig(pb.RemoveConfigRequest(id=request.name))
    return empty()


async def _fetch(kind: str, request: Request, *ids: str, name_prefixes: Sequence[str] = ()) -> list[Secret | Config]:
    async with manager(request.node) as control:
        with docker_not_found(kind, *ids):
            if kind == "secret":
                secrets = await control.ListSecrets(pb.ListSecretsRequest(ids=ids, name_prefixes=name_prefixes))
                return [from_message(message, Secret) for message in secrets.secrets]
            configs = await control.ListConfigs(pb.ListConfigsRequest(ids=ids, name_prefixes=name_prefixes))
            return [from_message(message, Config) for message in configs.configs]


@contextmanager
def _docker_errors(kind: str, name: str) -> Iterator[None]:
    try:
        yield
    except AlreadyExists as error:
        message = f"rpc error: code = AlreadyExists desc = {kind} {name} already exists"
        raise AlreadyExists(message, remedy=error.remedy) from error
    except FailedPrecondition as error:
        if error.reason != Reason.IN_USE_BY_SERVICES:
            raise
        head, _, services = error.message.partition(" is in use by the following services: ")
        message = (
            f"{kind} '{head.partition(' ')[2]}' is in use by the following service{'s' * (',' in services)}: {services}"
        )
        raise InvalidArgument(f"rpc error: code = InvalidArgument desc = {message}", remedy=error.remedy) from error


for _kind in ("secret", "config"):
    routes.on("GET", f"/{_kind}s")(partial(_list, _kind))
    routes.on("GET", f"/{_kind}s/{{name}}")(partial(_inspect, _kind))
    routes.on("POST", f"/{_kind}s/create")(partial(_create, _kind))
    routes.on("POST", f"/{_kind}s/{{name}}/update")(partial(_update, _kind))
    routes.on("DELETE", f"/{_kind}s/{{name}}")(partial(_remove, _kind))
