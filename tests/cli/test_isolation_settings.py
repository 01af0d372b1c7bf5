"""User namespaces and layer limits on their way from flags to the managers."""

from typing import Any

from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.proto.model.spec import Companion, ContainerSpec, ServiceSpec
from pyswarm.proto.model.states import CompanionKind


def spec_with(*, sidecar: ContainerSpec | None = None, **fields: Any) -> ServiceSpec:
    spec = a_service("web", container=ContainerSpec(image="web", run_as_non_root=True, **fields)).spec
    companions = (Companion("side", CompanionKind.SIDECAR, sidecar or ContainerSpec(image="side")),)
    return replace(spec, task_template=replace(spec.task_template, companions=companions))


def test_an_update_by_a_docker_client_keeps_them() -> None:
    stored = spec_with(user_namespace="auto", layer_limit_bytes=1 << 30)
    body = docker_spec(stored)
    body["TaskTemplate"]["ContainerSpec"]["Args"] = ["serve"]
    merged = merge_service_update(stored, RecordingObject(body), version=(1, 44))
    assert merged == spec_with(user_namespace="auto", layer_limit_bytes=1 << 30, args=("serve",))
