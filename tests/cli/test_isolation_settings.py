"""User namespaces and layer limits on their way from flags to the managers, also between different versions."""

from typing import Any

import pytest
from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.cli.client.older_managers import send_services
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.specs.newer_fields import check_keeps_newer_fields
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Reason
from pyswarm.proto.model.spec import Companion, ContainerSpec, ServiceSpec
from pyswarm.proto.model.states import CompanionKind
from pyswarm.proto.v1 import control_pb2, types_pb2


def spec_with(*, sidecar: ContainerSpec | None = None, **fields: Any) -> ServiceSpec:
    spec = a_service("web", container=ContainerSpec(image="web", run_as_non_root=True, **fields)).spec
    companions = (Companion("side", CompanionKind.SIDECAR, sidecar or ContainerSpec(image="side")),)
    return replace(spec, task_template=replace(spec.task_template, companions=companions))


async def older_manager(request: control_pb2.ApplyStackRequest, *, timeout: float) -> str:
    if "user_namespace" in str(request):
        raise InvalidArgument("unknown field", reason=Reason.UNKNOWN_FIELD)
    return "deployed"


def request_of(*specs: ServiceSpec) -> control_pb2.ApplyStackRequest:
    return control_pb2.ApplyStackRequest(services=[to_message(spec, types_pb2.ServiceSpec) for spec in specs])


async def test_an_older_manager_deploys_an_opt_out_but_not_a_user_namespace() -> None:
    opt_outs = spec_with(user_namespace="host"), spec_with(sidecar=ContainerSpec(user_namespace="host"))
    assert await send_services(older_manager, request_of(*opt_outs), timeout=1) == "deployed"
    with pytest.raises(InvalidArgument):
        await send_services(older_manager, request_of(*opt_outs, spec_with(user_namespace="auto")), timeout=1)


@pytest.mark.parametrize(
    "stored",
    [
        spec_with(user_namespace="auto"),
        spec_with(layer_limit_bytes=1 << 30),
        spec_with(sidecar=ContainerSpec(image="side", layer_limit_bytes=1 << 30)),
    ],
)
def test_an_older_client_cannot_drop_them_while_it_keeps_the_settings_that_it_knows(stored: ServiceSpec) -> None:
    with pytest.raises(FailedPrecondition, match=r"may not know: (user_namespace|layer_limit_bytes)\n"):
        check_keeps_newer_fields(stored, spec_with())


def test_an_update_by_a_docker_client_keeps_them() -> None:
    stored = spec_with(user_namespace="auto", layer_limit_bytes=1 << 30)
    body = docker_spec(stored)
    body["TaskTemplate"]["ContainerSpec"]["Args"] = ["serve"]
    merged = merge_service_update(stored, RecordingObject(body), version=(1, 44))
    assert merged == spec_with(user_namespace="auto", layer_limit_bytes=1 << 30, args=("serve",))
