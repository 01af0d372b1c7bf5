"""A port on a loopback address stays there, whichever client or agent handles it."""

from functools import partial

import pytest
from lib.managers.features import apply_stack
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.node_support.agent_features import LOOPBACK_PORTS, required_features
from pyswarm.common.rules.node_support.engine_features import engine_features
from pyswarm.common.validation.specs import service_problems
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.manager.api.access.elevation import elevations
from pyswarm.manager.core.operations.stacks import DeployOptions
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ServiceSpec
from pyswarm.proto.v1 import types_pb2

PORT = PortConfig(target_port=80, published_port=8080, host_ip="127.0.0.1")


def spec_with(port: PortConfig) -> ServiceSpec:
    return replace(a_service("web").spec, endpoint_spec=EndpointSpec(ports=(port,)))


def test_the_address_is_in_a_field_that_every_release_keeps() -> None:
    message = types_pb2.PortConfig(protocol="tcp@127.0.0.1", target_port=80, published_port=8080, publish_mode=1)
    assert (to_message(PORT, types_pb2.PortConfig), from_message(message, PortConfig)) == (message, PORT)


def test_a_docker_client_that_adds_a_port_keeps_the_address() -> None:
    document = docker_spec(spec_with(PORT))
    document["EndpointSpec"]["Ports"].append({"TargetPort": 90, "PublishedPort": 9090})
    merged = merge_service_update(spec_with(PORT), RecordingObject(document), version=(1, 45))
    assert [port.host_ip for port in merged.endpoint_spec.ports] == ["127.0.0.1", ""]


def test_a_docker_client_cannot_drop_the_address() -> None:
    document = docker_spec(spec_with(replace(PORT, host_ip="")))
    with pytest.raises(InvalidArgument, match="would open it to the network"):
        merge_service_update(spec_with(PORT), RecordingObject(document), version=(1, 45))


def test_a_docker_client_can_replace_the_address_with_a_label() -> None:
    labelled = replace(spec_with(replace(PORT, host_ip="")), labels={"com.pyswarm.ports.loopback": "80"})
    assert merge_service_update(spec_with(PORT), RecordingObject(docker_spec(labelled)), version=(1, 45)) == labelled


def test_only_a_client_that_reads_addresses_may_deploy_the_port_without_its_address() -> None:
    stored = replace(spec_with(PORT), labels={STACK_LABEL: "shop"})
    snapshot = Snapshot.of(replace(a_service("web"), spec=stored, ports=(PORT,)))
    public = replace(stored, endpoint_spec=EndpointSpec(ports=(replace(PORT, host_ip=""),)))
    deploy = partial(apply_stack, snapshot, "shop", [public], prune=False, new_id=SYSTEM_ENTROPY.new_id)
    with pytest.raises(InvalidArgument, match="would open it to the network"):
        deploy()
    assert [change.action for change in deploy(options=DeployOptions(may_open_loopback_ports=True))[1]] == ["updated"]


def test_its_tasks_need_a_feature_that_docker_engine_nodes_lack() -> None:
    assert LOOPBACK_PORTS in required_features(replace(a_revision(a_service("web")), ports=(PORT,)))
    assert LOOPBACK_PORTS not in engine_features("linux")


def test_the_ports_of_the_nodes_daemons_need_an_admin() -> None:
    assert not list(elevations(spec_with(PORT)))
    assert list(elevations(spec_with(replace(PORT, published_port=2377))))


@pytest.mark.parametrize("address", ["10.0.0.1", "::1", "127.0.0.01", "127.0.0.1\n"])
def test_any_other_address_is_invalid(address: str) -> None:
    assert not list(service_problems(spec_with(PORT)))
    assert list(service_problems(spec_with(replace(PORT, host_ip=address))))
