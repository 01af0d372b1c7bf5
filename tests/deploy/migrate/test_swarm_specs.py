"""Stopping a Docker service loses nothing of its spec, and starting it again leads it to its data."""

from typing import Any

import pytest

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.plan.records import DockerService, DockerTask
from pyswarm.deploy.migrate.plan.swarm_specs import NO_NODE, docker_service, restored_spec, stopped_spec
from pyswarm.proto.model.objects import STACK_LABEL

ANONYMOUS = "a" * 64
DATA = {"Type": "volume", "Source": "data", "Target": "/data"}
PORT = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}
REPLICATED, GLOBAL = {"Replicated": {"Replicas": 3}}, {"Global": {}}


def spec_of(mode: object = REPLICATED, *, mounts=(), constraints=(), port=PORT) -> dict[str, Any]:
    return {
        "Name": "web",
        "Labels": {"team": "shop"},
        "Mode": mode,
        "TaskTemplate": {"ContainerSpec": {"Mounts": list(mounts)}, "Placement": {"Constraints": list(constraints)}},
        "EndpointSpec": {"Mode": "vip", "Ports": [port]},
    }


def read(spec: dict[str, Any], *tasks: DockerTask, ports=()) -> DockerService:
    return docker_service(JsonObject({"ID": "s1", "Spec": spec, "Endpoint": {"Ports": list(ports)}}), tasks)


def after_stop(spec: dict[str, Any], *node_ids: str, volumes=None) -> DockerService:
    tasks = [DockerTask(docker_node_id=id, anonymous_volumes=volumes or {}) for id in node_ids]
    return read(stopped_spec(read(spec, *tasks, ports=[PORT])))


@pytest.mark.parametrize("mode", [REPLICATED, GLOBAL])
def test_a_stopped_service_has_no_node_and_no_port_and_is_read_as_it_was(mode):
    spec = spec_of(mode, constraints=["node.role==worker"])
    stopped = stopped_spec(read(spec))
    assert NO_NODE in stopped["TaskTemplate"]["Placement"]["Constraints"]
    assert stopped["EndpointSpec"] == {"Mode": "vip"}
    assert stopped["Mode"] in ({"Replicated": {"Replicas": 0}}, GLOBAL)

    service = after_stop(spec, "n1")
    assert service.is_stopped
    assert [task.docker_node_id for task in service.tasks] == ["n1"]
    assert service.spec.sent == restored_spec(service, [], ["n1", "n2"]) == spec


def test_a_stopped_service_leaves_its_stack_and_swarm_cronjob_until_it_is_restored():
    spec = spec_of() | {"Labels": {STACK_LABEL: "shop", "swarm.cronjob.enable": "true"}}
    labels = stopped_spec(read(spec))["Labels"]
    assert (labels[STACK_LABEL], labels["swarm.cronjob.enable"]) == ("shop.switched-to-pyswarm", "false")
    assert restored_spec(after_stop(spec, "n1"), [], ["n1"]) == spec


def test_a_service_that_has_ended_gets_only_labels_because_docker_would_run_it_again():
    spec = spec_of(mounts=[DATA]) | {"EndpointSpec": {"Mode": "vip"}}
    spec["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    stopped = stopped_spec(read(spec, DockerTask(docker_node_id="n1", has_ended=True)))
    assert stopped | {"Labels": spec["Labels"]} == spec
    assert (read(stopped).is_stopped, read(stopped).has_ended) == (True, True)
    assert restored_spec(read(stopped), ["data"], ["n1", "n2"]) == spec


def test_a_service_whose_constraint_was_removed_by_hand_is_not_stopped():
    stopped = stopped_spec(read(spec_of(GLOBAL)))
    stopped["TaskTemplate"]["Placement"] = {}
    assert not read(stopped).is_stopped
    assert read(stopped_spec(read(stopped))).spec.sent == spec_of(GLOBAL)


@pytest.mark.parametrize(
    ("mode", "constraints", "used", "expected"),
    [
        (REPLICATED, [], ["n2"], ["node.id==n2"]),
        (REPLICATED, [], ["n1", "n2"], ["node.id!=n3"]),
        (REPLICATED, ["node.id!=n3"], ["n1", "n2"], ["node.id!=n3"]),
        (REPLICATED, [], ["n1", "n2", "n3"], []),
        (REPLICATED, ["node.hostname == b"], ["n2"], ["node.hostname == b"]),
        (GLOBAL, [], ["n2"], []),
    ],
)
def test_a_service_returns_to_the_nodes_that_have_its_data(mode, constraints, used, expected):
    service = after_stop(spec_of(mode, mounts=[DATA], constraints=constraints), *used)
    assert restored_spec(service, ["data"], ["n1", "n2", "n3"])["TaskTemplate"]["Placement"]["Constraints"] == expected


@pytest.mark.parametrize(
    "mounts", [[], [{"Type": "volume", "Target": "/cache"}], [{"Type": "volume", "Target": "/cache/"}]]
)
def test_a_borrowed_anonymous_volume_is_mounted_by_its_name(mounts):
    service = after_stop(spec_of(mounts=mounts), "n1", volumes={"/cache": ANONYMOUS, "/scratch": "b" * 64})
    template = restored_spec(service, [ANONYMOUS], ["n1", "n2"])["TaskTemplate"]
    assert template["ContainerSpec"]["Mounts"] == [{"Type": "volume", "Source": ANONYMOUS, "Target": "/cache"}]
    assert template["Placement"]["Constraints"] == ["node.id==n1"]


def test_a_port_that_docker_chose_stays_the_same():
    service = after_stop(spec_of(port={"Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress"}), "n1")
    assert restored_spec(service, [], ["n1"])["EndpointSpec"]["Ports"] == [PORT]
