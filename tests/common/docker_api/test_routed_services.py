"""Docker's clients see neither a service's routes nor the proxy's network, and their updates keep the routes."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.cluster.service_json import spec_json
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.engine.docker_json.responses import TaskResponses, service_response
from pyswarm.proto.model.networks import BRIDGE, PROXY_NETWORK_ID, NetworkReference, VirtualAddress
from pyswarm.proto.model.objects import Revision, Service, Task
from pyswarm.proto.model.routes import PROXY_NAME, Route
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, ServiceSpec, TaskSpec

PROXY = NetworkReference(PROXY_NETWORK_ID, PROXY_NAME)
WEB = ServiceSpec(
    name="web",
    task_template=TaskSpec(container_spec=ContainerSpec(image="app"), networks=(NetworkReference("n1", "back"),)),
    endpoint_spec=EndpointSpec(routes=(Route("a.test", "", 80),)),
)


def updated(*, networks: list[str], **fields: Any) -> ServiceSpec:
    body = docker_spec(WEB) | fields
    body["TaskTemplate"]["Networks"] = [{"Target": name} for name in networks]
    return merge_service_update(WEB, RecordingObject(json.loads(json.dumps(body))), version=(1, 44))


def test_only_pyswarm_shows_routes_and_the_network_of_the_proxy() -> None:
    assert spec_json(WEB)["EndpointSpec"]["Routes"] == [{"Host": "a.test", "TargetPort": 80, "Protocol": "https"}]
    service = Service(
        "s1", spec=WEB, previous_spec=WEB, virtual_addresses=(VirtualAddress(PROXY_NETWORK_ID, "10.1.0.2"),)
    )
    text = json.dumps(service_response(service, {}))
    assert "a.test" not in text
    assert PROXY_NETWORK_ID not in text


def test_a_task_shows_only_the_addresses_that_others_can_reach() -> None:
    template = replace(WEB.task_template, networks=(*WEB.task_template.networks, PROXY))
    task = Task("t1", addresses=("10.0.0.3", "10.1.0.3"))
    responses = TaskResponses({}, {task.revision_id: Revision(task.revision_id, task_template=template)}, {})
    text = json.dumps(responses.of(task))
    assert "10.0.0.3" in text
    assert PROXY_NETWORK_ID not in text


@pytest.mark.parametrize("networks", [["n1"], ["back"]])
def test_sending_the_same_service_again_changes_nothing(networks: list[str]) -> None:
    assert updated(networks=networks, EndpointSpec=None) == WEB


def test_changing_ports_and_networks_keeps_the_routes() -> None:
    spec = updated(networks=[BRIDGE], EndpointSpec={"Ports": [{"TargetPort": 22}]})
    assert len(spec.endpoint_spec.ports) == 1
    assert spec.endpoint_spec.routes == WEB.endpoint_spec.routes
    assert [each.network_name for each in spec.task_template.networks] == [BRIDGE]
